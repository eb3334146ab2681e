"""Hooks of check.py for Schemathesis: they count responses and adjust some requests."""

import atexit
import json
import os
import re
from collections import Counter

import schemathesis

# Longest `wait_seconds` in a request. Schemathesis itself gives up after a minute.
WAIT_SECONDS = 5
# Routes that wait until the cluster has performed the action.
WAITING = ["/api/restart", "/api/remove"]

counted = Counter()


@schemathesis.hook
def before_call(context, case, kwargs):
    if not isinstance(case.body, dict):
        return
    # A pattern cannot say that the date in a backup's name must exist.
    if re.fullmatch(r"[0-9]{8}T[0-9]{6}Z", str(case.body.get("backup"))):
        case.body["backup"] = "20261221T023000Z"
    if case.operation.path not in WAITING:
        return
    # Invalid values must stay as they are, because the API has to reject them.
    wait = case.body.setdefault("wait_seconds", WAIT_SECONDS)
    is_number = isinstance(wait, (int, float)) and not isinstance(wait, bool)
    if is_number and WAIT_SECONDS < wait <= 86400:
        case.body["wait_seconds"] = WAIT_SECONDS


@schemathesis.hook
def after_call(context, case, response):
    counted[f"{case.operation.method.upper()} {case.operation.path} {response.status_code}"] += 1


@atexit.register
def write():
    with open(os.environ["QUORATE_API_COUNTS"], "w") as file:
        json.dump(counted, file)
