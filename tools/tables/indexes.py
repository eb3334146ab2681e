"""Requests for a table with secondary indexes.

No two items share the sort key `place`, because DynamoDB leaves their order unspecified.
"""

from collections.abc import Iterator
from random import Random

import values
from cases import Case, Table
from client import Json
from invalid import VALIDATION
from legacy import test

TYPES = {"pk": "S", "sk": "N", "team": "S", "place": "N"}
TEAMS = [{"S": "a"}, {"S": "ab"}]
PLACES = 10**9
ALL = {"ProjectionType": "ALL"}
KEYS = {"ProjectionType": "KEYS_ONLY"}
SOME = {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["n1", "m1"]}


def index(name: str, projection: Json, *keys: str) -> Json:
    roles = zip(keys, ["HASH", "RANGE"], strict=False)
    schema = [{"AttributeName": key, "KeyType": role} for key, role in roles]
    return {"IndexName": name, "KeySchema": schema, "Projection": projection}


PROJECTIONS = {"all": ALL, "keys": KEYS, "some": SOME}
GLOBAL = [index(f"global-{name}", kind, "team", "place") for name, kind in PROJECTIONS.items()]
LOCAL = [index(f"local-{name}", kind, "pk", "place") for name, kind in PROJECTIONS.items()]
LATE = index("global-late", SOME, "team", "place")
DEFINITIONS = {
    "AttributeDefinitions": [{"AttributeName": n, "AttributeType": t} for n, t in TYPES.items()]
}
DEFINITION = DEFINITIONS | {"GlobalSecondaryIndexes": GLOBAL, "LocalSecondaryIndexes": LOCAL}


def place(rng: Random) -> Json:
    return {"N": str(rng.randint(-PLACES, PLACES))}


def write(rng: Random, table: Table) -> Case:
    key = values.key(rng, table)
    indexed = {"team": rng.choice(TEAMS), "place": place(rng)}
    name, draw = rng.choice(list(indexed)), rng.random()
    operation, body = "UpdateItem", {"Key": key}
    if draw < 0.4 or not table.get(key):
        sparse = {name: value for name, value in indexed.items() if rng.random() < 0.9}
        operation, body = "PutItem", {"Item": values.item(rng, key) | sparse}
    elif draw < 0.8:
        body["UpdateExpression"] = f"SET {name} = :v"
        body["ExpressionAttributeValues"] = {":v": indexed[name]}
    elif draw < 0.9:
        body["UpdateExpression"] = f"REMOVE {name}"
    else:
        operation = "DeleteItem"
    return Case(operation, body | {"TableName": table.name}, [(table, key)])


def read(rng: Random, table: Table, of: Json) -> Case:
    case = Case("Scan", {"TableName": table.name, "IndexName": of["IndexName"]})
    body, local = case.body, of in LOCAL
    if of is LATE:
        case.facts.add("changed indexes")
    if rng.random() < 0.75:
        case.operation = "Query"
        partition = values.key(rng, table)["pk"] if local else rng.choice(TEAMS)
        known = [item["place"] for item in table.items.values() if "place" in item]
        low, high = sorted(rng.choices([*known, place(rng)], k=2), key=lambda n: int(n["N"]))
        sort = rng.choice(["", "", "= :a", "< :b", "<= :b", "> :a", ">= :a", "BETWEEN :a AND :b"])
        text = f"{'pk' if local else 'team'} = :p" + (sort and f" AND place {sort}")
        operands = {":p": partition, ":a": low, ":b": high}
        body["KeyConditionExpression"] = text
        body["ExpressionAttributeValues"] = {k: v for k, v in operands.items() if k in text}
        body["ScanIndexForward"] = rng.random() < 0.5
    elif rng.random() < 0.3:
        body |= {"Segment": 0, "TotalSegments": 3}
    if rng.random() < 0.5:
        body["Limit"] = rng.randint(1, 4)
    if of["Projection"] != KEYS and rng.random() < 0.3:
        body["FilterExpression"] = "attribute_exists(n1)"
    choices = [{}, {}, {"Select": "COUNT"}, {"Select": "ALL_PROJECTED_ATTRIBUTES"}]
    choices += [{"ProjectionExpression": "sk, place"}]
    whole = [{"Select": "ALL_ATTRIBUTES"}, {"ProjectionExpression": "sk, s1"}]
    choice = rng.choice(choices + whole * (local or of["Projection"] == ALL))
    if choice in whole and of["Projection"] != ALL:
        case.facts.add("attributes from the table")
    body |= choice | {"ConsistentRead": local}
    return case


def change(table: Table, **update: Json) -> Case:
    body = {"TableName": table.name, "GlobalSecondaryIndexUpdates": [update]} | DEFINITIONS
    return Case("UpdateTable", body, facts={"changed indexes"})


def invalid(table: Table) -> Iterator[Case]:
    key = {"pk": {"S": "a"}, "sk": {"N": "1"}}
    team = {"team": test("EQ", TEAMS[0])}

    def case(operation: str, fault: str, body: Json) -> Case:
        writes = [(table, key)] if "Item" in operation else []
        body = {"TableName": table.name} | body
        return Case(operation, body, writes, fault=f"index: {fault}", error=VALIDATION)

    for fault, value in [("type", {"N": "1"}), ("type", {"NULL": True}), ("empty", {"S": ""})]:
        yield case("PutItem", fault, {"Item": key | {"team": value}})
        for text in ["SET team = :v", "SET team = if_not_exists(nothing, :v)"]:
            update = {"UpdateExpression": text, "ExpressionAttributeValues": {":v": value}}
            yield case("UpdateItem", fault, {"Key": key} | update)
    start = key | {"team": TEAMS[1], "place": {"N": "1"}}
    for fault, wrong in {
        "unknown": {"IndexName": "unknown"},
        "consistent": {"ConsistentRead": True},
        "all attributes": {"Select": "ALL_ATTRIBUTES"},
        "not projected": {"AttributesToGet": ["s1"]},
        "table's key": {"KeyConditions": {"pk": test("EQ", key["pk"])}},
        "filter": {"QueryFilter": {"place": test("NULL")}},
        "short start": {"ExclusiveStartKey": key},
        "foreign start": {"ExclusiveStartKey": start},
    }.items():
        yield case("Query", fault, {"IndexName": "global-keys", "KeyConditions": team} | wrong)
    create = table.definition() | DEFINITION
    for at, (kind, indexes) in enumerate([
        ("Global", []),
        ("Global", GLOBAL * 2),
        ("Global", [index("a", ALL, "team")]),
        ("Global", [index("undefined", ALL, "team", "other")]),
        ("Global", [index("names", SOME | ALL, "team")]),
        ("Global", [index(f"many-{n}", ALL, "team") for n in range(21)]),
        ("Local", [index("partition", ALL, "team", "place")]),
        ("Local", [index("unsorted", ALL, "pk")]),
        ("Local", [index(f"many-{n}", ALL, "pk", "place") for n in range(6)]),
    ]):
        wrong = {"TableName": f"wrong-{at}-{table.name}", f"{kind}SecondaryIndexes": indexes}
        yield case("CreateTable", "definition", create | wrong)
    for wrong_change, error in [
        (change(table, Create=GLOBAL[0]), VALIDATION),
        (change(table, Delete={"IndexName": "unknown"}), "ResourceNotFoundException"),
    ]:
        wrong_change.fault, wrong_change.error = "index: change", error
        yield wrong_change
