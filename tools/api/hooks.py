"""Hooks of check.py for Schemathesis: they count responses and adjust some requests."""

import atexit
import json
import os
import re
from collections import Counter
from datetime import datetime

import schemathesis

# Longest `wait_seconds` in a request. Schemathesis itself gives up after a minute.
WAIT_SECONDS = 5
# Routes that wait until the cluster has performed the action.
WAITING = ["/api/restart", "/api/remove"]

counted = Counter()


def is_impossible(backup: str) -> bool:
    """Whether a name has a backup's pattern, which cannot say that the date must exist."""
    if not re.fullmatch(r"[0-9]{8}T[0-9]{6}Z", backup):
        return False
    try:
        return datetime.strptime(backup, "%Y%m%dT%H%M%S%z").year < 1970
    except ValueError:
        return True


@schemathesis.hook
def before_call(context, case, kwargs):
    if not isinstance(case.body, dict):
        return
    if is_impossible(str(case.body.get("backup"))):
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
