"""Runs a case on one server, and removes the response's parts that DynamoDB leaves unspecified."""

import json
from typing import Any

from cases import ARN_OF, Case
from client import Answer, Json, Server

# The tables have fewer items than this, so a Scan with more pages is looping.
PAGES_MAX = 50


def ask(server: Server, case: Case, arn_prefix: str) -> Answer:
    """`arn_prefix` and the name of a table form its ARN on this server."""
    body = dict(case.body)
    for name in ("ResourceArn", "TableName"):
        if name in body:
            body[name] = body[name].replace(ARN_OF, arn_prefix)
    if case.operation == "Scan" and not case.fault:
        answer = whole_scan(server, body)
    else:
        answer = server.send(case.operation, body)
    answer.body = normalize(answer.body)
    for table, key in case.writes:
        get = {"TableName": table.name, "Key": key, "ConsistentRead": True}
        stored = server.send("GetItem", get)
        item = {"unreadable": stored.error} if stored.error else stored.body.get("Item")
        answer.items.append(sort_sets(item))
    return answer


def whole_scan(server: Server, body: Json) -> Answer:
    """Joins all pages of all segments, because each server has its own order of items."""
    total: Json = {"Count": 0, "ScannedCount": 0}
    for segment in range(body.get("TotalSegments", 1)):
        request = body | ({"Segment": segment} if "Segment" in body else {})
        for _ in range(PAGES_MAX):
            answer = server.send("Scan", request)
            if answer.error:
                return answer
            page = dict(answer.body)
            if page["ScannedCount"] > body.get("Limit", page["ScannedCount"]):
                total["exceeds Limit"] = True
            total["Count"] += page.pop("Count")
            total["ScannedCount"] += page.pop("ScannedCount")
            if "Items" in page:
                total["Items"] = unordered(total.get("Items", []) + sort_sets(page.pop("Items")))
            request["ExclusiveStartKey"] = page.pop("LastEvaluatedKey", None)
            total |= page
            if request["ExclusiveStartKey"] is None:
                break
        else:
            total["does not end"] = True
    return Answer("", total)


def normalize(answer: Json) -> Json:
    body: Json = sort_sets(answer)
    if "Responses" in body:
        body["Responses"] = {name: unordered(items) for name, items in body["Responses"].items()}
    if "ConsumedCapacity" in body:
        # Quorate always reports 0 units.
        capacity = body["ConsumedCapacity"]
        entries = capacity if isinstance(capacity, list) else [capacity]
        body["ConsumedCapacity"] = sorted(entry["TableName"] for entry in entries)
    if "Tags" in body:
        body["Tags"] = unordered([t for t in body["Tags"] if not t["Key"].startswith("quorate:")])
    if body.get("TimeToLiveDescription", {}).get("TimeToLiveStatus") == "DISABLED":
        body["TimeToLiveDescription"].pop("AttributeName", None)
    for name in body.keys() & {"Table", "TableDescription"}:
        body[name] = description(body[name])
    return body


def description(table: Json) -> Json:
    """Omits identifiers, times, estimates and the status, which depends on the server's speed."""
    units = table.get("ProvisionedThroughput", {})
    return {
        "TableName": table.get("TableName"),
        "KeySchema": table.get("KeySchema"),
        "AttributeDefinitions": unordered(table.get("AttributeDefinitions", [])),
        "BillingMode": table.get("BillingModeSummary", {}).get("BillingMode", "PROVISIONED"),
        "units": [units.get("ReadCapacityUnits"), units.get("WriteCapacityUnits")],
        "indexes": unordered([
            [kind, index["IndexName"], index["KeySchema"], index["Projection"]]
            for kind in ("Global", "Local")
            for index in table.get(f"{kind}SecondaryIndexes", [])
        ]),
    }


def sort_sets(value: Any) -> Any:
    if isinstance(value, list):
        return [sort_sets(element) for element in value]
    if not isinstance(value, dict):
        return value
    return {
        name: unordered(inner) if name in ("SS", "NS", "BS") else sort_sets(inner)
        for name, inner in value.items()
    }


def unordered(elements: list[Any]) -> list[Any]:
    return sorted(elements, key=lambda element: json.dumps(element, sort_keys=True))
