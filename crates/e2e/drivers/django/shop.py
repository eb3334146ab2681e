"""A shop with ATOMIC_REQUESTS and without retries, for `cargo xtask bench continuity`.

    shop.py create PORT
    shop.py run PORT CLIENTS THINK_MS

`run` prints a line once each client has been served. When its input ends, it prints the numbers of
its requests and of those that failed. PGPASSWORD has the password.
"""

import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import HttpRequest, HttpResponse
from django.test import Client, RequestFactory
from django.urls import path

PRODUCTS = 1000
# The application's own time within a request, as for a template.
RENDER_SECONDS = 0.01
# Ends the run if a client cannot log in.
START_SECONDS = 60
ACTIONS = ["page"] * 6 + ["cart", "note", "count", "buy"]

settings.configure(
    SECRET_KEY="benchmark",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=[f"django.contrib.{app}" for app in ("auth", "contenttypes", "sessions")],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": "127.0.0.1",
            "PORT": sys.argv[2],
            "NAME": "postgres",
            "USER": "postgres",
            "OPTIONS": {"hostaddr": "127.0.0.1", "sslmode": "disable"},
            "ATOMIC_REQUESTS": True,
            "CONN_MAX_AGE": None,
        }
    },
)
application = get_wsgi_application()


class Product(models.Model):
    sold = models.IntegerField(default=0)
    views = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


class Entry(models.Model):
    product = models.IntegerField()

    class Meta:
        app_label = "shop"


def view(request: HttpRequest, action: str, key: int) -> HttpResponse:
    if not request.user.is_authenticated:
        return HttpResponse(status=403)
    product = Product.objects.get(pk=key)
    if action == "cart":
        request.session["cart"] = key
    elif action == "note":
        Entry.objects.create(product=key)
    elif action == "count":
        Product.objects.filter(pk=key).update(views=models.F("views") + 1)
    elif action == "buy":
        product = Product.objects.select_for_update().get(pk=key)
        Entry.objects.create(product=key)
        product.sold += 1
        product.save()
    time.sleep(RENDER_SECONDS)
    return HttpResponse(str(product.sold))


urlpatterns = [path("<action>/<int:key>", view)]


def create() -> None:
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Product)
        editor.create_model(Entry)
    Product.objects.bulk_create(Product(pk=key) for key in range(PRODUCTS))
    get_user_model().objects.create_user("customer")


def is_served(browser: RequestFactory) -> bool:
    """Sends a request as a web server does. Django's test client would keep a broken connection."""
    request = browser.get(f"/{random.choice(ACTIONS)}/{random.randrange(PRODUCTS)}")
    response = application(request.environ, lambda *_: None)
    response.close()
    return bool(response.status_code == 200)


def browse(think_ms: int, ready: threading.Barrier, stop: threading.Event) -> list[bool]:
    login = Client()
    login.force_login(get_user_model().objects.get())
    browser = RequestFactory()
    browser.cookies = login.cookies
    if not is_served(browser):
        ready.abort()
    ready.wait()
    served = []
    while not stop.wait(random.uniform(0, think_ms / 1000)):
        served.append(is_served(browser))
    return served


def run(clients: int, think_ms: int) -> None:
    ready = threading.Barrier(clients + 1, timeout=START_SECONDS)
    stop = threading.Event()
    with ThreadPoolExecutor(clients) as threads:
        results = [threads.submit(browse, think_ms, ready, stop) for _ in range(clients)]
        try:
            ready.wait()
            print("running", flush=True)
            sys.stdin.read()
        finally:
            stop.set()
    served = [answer for result in results for answer in result.result()]
    print(len(served), served.count(False))


if sys.argv[1] == "create":
    create()
else:
    run(int(sys.argv[3]), int(sys.argv[4]))
