"""Uses PynamoDB, Celery's result backend and python-dynamodb-lock: `with_libraries.py URL`.

Each library creates its own table, and gets no setting but the endpoint.
"""

import os
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import boto3
from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from pynamodb import attributes, indexes
from pynamodb.exceptions import DeleteError, PutError
from pynamodb.models import Model
from python_dynamodb_lock.python_dynamodb_lock import DynamoDBLockClient, DynamoDBLockError

URL = os.environ["AWS_ENDPOINT_URL"] = sys.argv[1]


@contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


class ByCourier(indexes.GlobalSecondaryIndex):
    class Meta:
        read_capacity_units = write_capacity_units = 1
        projection = indexes.IncludeProjection(["labels"])

    courier = attributes.UnicodeAttribute(hash_key=True)
    grams = attributes.NumberAttribute(range_key=True)


class ByWeight(indexes.LocalSecondaryIndex):
    class Meta:
        projection = indexes.AllProjection()

    depot = attributes.UnicodeAttribute(hash_key=True)
    grams = attributes.NumberAttribute(range_key=True)


class Parcel(Model):
    class Meta:
        table_name = "parcels"
        host = URL

    depot = attributes.UnicodeAttribute(hash_key=True)
    code = attributes.UnicodeAttribute(range_key=True)
    courier = attributes.UnicodeAttribute(null=True)
    grams = attributes.NumberAttribute()
    labels = attributes.UnicodeSetAttribute(null=True)
    stops = attributes.ListAttribute(default=list)
    expires = attributes.TTLAttribute(null=True)
    version = attributes.VersionAttribute()
    by_courier = ByCourier()
    by_weight = ByWeight()


def pynamodb():
    assert not Parcel.exists()
    Parcel.create_table(read_capacity_units=1, write_capacity_units=1, wait=True)
    with Parcel.batch_write() as batch:
        for n in range(60):
            batch.save(Parcel("north", f"p{n:02}", grams=100 - n, courier="kim" if n % 2 else None))
    assert [p.grams for p in Parcel.by_courier.query("kim", page_size=7)] == [*range(41, 100, 2)]
    assert Parcel.by_courier.count("kim", Parcel.grams < 50) == 5
    assert len(list(Parcel.by_courier.scan())) == 30
    light = Parcel.by_weight.query("north", Parcel.grams <= 42, consistent_read=True)
    assert [p.code for p in light] == ["p59", "p58"]
    assert len(list(Parcel.batch_get([("north", "p01"), ("north", "none")]))) == 1

    parcel = Parcel("south", "a", grams=1, expires=datetime.now(UTC) + timedelta(days=1))
    parcel.save(Parcel.code.does_not_exist())
    stale = Parcel.get("south", "a")
    stops = Parcel.stops.set(Parcel.stops.append(["hub"]))
    parcel.update([Parcel.grams.add(4), Parcel.courier.set("lee"), Parcel.labels.add({"x"}), stops])
    assert (parcel.grams, parcel.stops, parcel.version) == (5, ["hub"], 2)
    assert [(p.labels, p.expires) for p in Parcel.by_courier.query("lee")] == [({"x"}, None)]
    with raises(PutError):
        stale.save()
    with raises(DeleteError):
        parcel.delete(Parcel.grams > 5)
    parcel.delete()
    assert not list(Parcel.by_courier.query("lee"))
    Parcel.delete_table()


def celery():
    app = Celery(broker="memory://", backend="dynamodb://@local/results?ttl_seconds=600")
    app.conf.dynamodb_endpoint_url = URL

    @app.task
    def double(n):
        return 2 * n

    @app.task
    def total(numbers):
        return sum(numbers)

    assert app.AsyncResult("unknown").state == "PENDING"
    with start_worker(app, perform_ping_check=False):
        result = double.delay(21)
        assert result.get(timeout=60) == 42
        # A chord counts its finished tasks in an item.
        assert chord(double.s(n) for n in range(4))(total.s()).get(timeout=60) == 12
    result.forget()
    assert app.AsyncResult(result.id).state == "PENDING"


def lock():
    DynamoDBLockClient.create_dynamodb_table(boto3.client("dynamodb", endpoint_url=URL))
    resource, second = boto3.resource("dynamodb", endpoint_url=URL), timedelta(seconds=1)
    one, other = (DynamoDBLockClient(resource, heartbeat_period=second) for _ in range(2))
    with one.acquire_lock("printer"), raises(DynamoDBLockError):
        other.acquire_lock("printer", retry_period=second, retry_timeout=3 * second)
    other.acquire_lock("printer", retry_timeout=second).release(best_effort=False)
    one.close()
    other.close()


for library in (pynamodb, celery, lock):
    library()
    print(library.__name__, "works", file=sys.__stdout__)
