"""Requests with the parameters that are older than expressions."""

from collections.abc import Iterator
from random import Random

import values
from cases import Case, Table
from client import Json
from invalid import KEY, VALIDATION

ORDERS = ["LE", "LT", "GE", "GT", "BETWEEN"]
OPERATORS = {
    "S": [*ORDERS, "IN", "BEGINS_WITH", "CONTAINS", "NOT_CONTAINS"],
    "N": [*ORDERS, "IN"],
    "SS": ["CONTAINS", "NOT_CONTAINS"],
}


def test(operator: str, *operands: Json) -> Json:
    return {"ComparisonOperator": operator} | ({"AttributeValueList": operands} if operands else {})


def comparison(rng: Random, kind: str, operator: str) -> Json:
    count = {"NULL": 0, "NOT_NULL": 0, "BETWEEN": 2, "IN": 3}.get(operator, 1)
    choices = values.key_values(kind)
    return test(operator, *sorted(rng.sample(choices, count), key=choices.index))


def add_conditions(rng: Random, case: Case, parameter: str, items: list[Json]) -> None:
    tests = case.body[parameter] = {}
    for name in rng.sample(["n1", "n2", "s1", "name", "ss"], rng.choice([1, 1, 2])):
        kind = values.ATTRIBUTES[name]
        operator = rng.choice(["EQ", "NE", "NULL", "NOT_NULL", *OPERATORS[kind]])
        tests[name] = comparison(rng, kind[0], operator)
        if parameter == "Expected" and rng.random() < 0.3:
            value = {"Value": rng.choice(values.key_values(kind[0]))}
            tests[name] = rng.choice([{"Exists": False}, value, value | {"Exists": True}])
            operator = "Exists with a value" if len(tests[name]) == 2 else "Value"
        case.facts.add(f"legacy {operator}")
        stored = [item.get(name) for item in items]
        if None in stored:
            case.facts.add(f"{operator} of a missing attribute")
        if any(value and kind not in value for value in stored):
            case.facts |= {"confusable types", "order across types"}
        if {"S": ""} in stored or {"B": ""} in stored or {"BOOL": False} in stored:
            case.facts.add("empty or false")
    if len(tests) > 1 and rng.random() < 0.6:
        case.body["ConditionalOperator"] = rng.choice(["AND", "OR"])


def write(rng: Random, table: Table) -> Case:
    key = values.key(rng, table)
    old = table.get(key) or {}
    operation = rng.choice(["PutItem", "PutItem", "UpdateItem", "UpdateItem", "DeleteItem"])
    target = {"Item": values.item(rng, key)} if operation == "PutItem" else {"Key": key}
    case = Case(operation, {"TableName": table.name} | target, [(table, key)])
    if operation != "UpdateItem" or rng.random() < 0.2:
        add_conditions(rng, case, "Expected", [old])
        case.needs_old_item = True
    if operation == "UpdateItem":
        updates = case.body["AttributeUpdates"] = {}
        for name in rng.sample(["n1", "name", "a.b", "ss", "ns", "l1"], rng.randint(1, 3)):
            kind = values.ATTRIBUTES[name]
            value = {"Value": values.value(rng, kind)}
            choices = [value, value | {"Action": "PUT"}, {"Action": "DELETE"}]
            choices += [value | {"Action": "ADD"}] * 2 * (kind in ("N", "L", "SS", "NS"))
            choices += [value | {"Action": "DELETE"}] * (kind in values.SETS)
            update = updates[name] = rng.choice(choices)
            if "Value" in update and (action := update.get("Action", "PUT")) != "PUT":
                case.needs_old_item |= kind in ("N", "L")
                case.facts.add(f"legacy {action}")
                if name in old and kind not in old[name]:
                    case.facts.add("ADD or DELETE across types")
        if not old and all(update.get("Action") == "DELETE" for update in updates.values()):
            case.facts.add("only removals from a missing item")
    return case


def key_conditions(rng: Random, partition: Json, sort: dict[str, str]) -> Json:
    """`sort` has the sort key's type, if there is such a key."""
    tests = {name: test("EQ", value) for name, value in partition.items()}
    for name, kind in sort.items():
        if rng.random() < 0.6:
            operators = ["EQ", *ORDERS] + ["BEGINS_WITH"] * (kind == "S")
            tests[name] = comparison(rng, kind, rng.choice(operators))
    return tests


def read(rng: Random, table: Table) -> Case:
    key = values.key(rng, table)
    operation = rng.choice(["GetItem", "BatchGetItem", "Query", "Query", "Scan", "Scan"])
    body: Json = {"ConsistentRead": True}
    if "Get" in operation or rng.random() < 0.3:
        body["AttributesToGet"] = rng.sample([*values.ATTRIBUTES, "pk"], 3)
    case = Case(operation, body | {"TableName": table.name})
    case.facts |= body.keys() & {"AttributesToGet"}
    items = list(table.items.values())
    if operation == "BatchGetItem":
        case.body = {"RequestItems": {table.name: body | {"Keys": [key]}}}
    elif operation == "GetItem":
        case.body["Key"] = key
    elif operation == "Scan":
        add_conditions(rng, case, "ScanFilter", items)
    else:
        sort = {name: kind for name, kind in table.types.items() if name == "sk"}
        case.body["KeyConditions"] = key_conditions(rng, {"pk": key["pk"]}, sort)
        if rng.random() < 0.5:
            add_conditions(rng, case, "QueryFilter", [i for i in items if i["pk"] == key["pk"]])
    return case


def invalid(table: Table) -> Iterator[Case]:
    one, two, text = {"N": "1"}, {"N": "2"}, {"S": "a"}
    partition = {"pk": test("EQ", KEY["pk"])}

    def case(operation: str, fault: str, **body: object) -> Case:
        body |= {"TableName": table.name} | ({"Key": KEY} if "Item" in operation else {})
        writes = [(table, KEY)] if operation in ("UpdateItem", "DeleteItem") else []
        return Case(operation, body, writes, fault=f"legacy: {fault}", error=VALIDATION)

    for fault, wrong in {
        "no value": test("EQ"),
        "two values": test("LT", one, two),
        "NULL with a value": test("NULL", one),
        "swapped bounds": test("BETWEEN", two, one),
        "mixed bounds": test("BETWEEN", one, text),
        "unknown operator": test("LIKE", one),
        "no operator": {"AttributeValueList": [one]},
    }.items():
        yield case("DeleteItem", fault, Expected={"n1": wrong})
        yield case("Scan", fault, ScanFilter={"n1": wrong})
    for wrong in [test("BEGINS_WITH", one), test("LT", {"NS": ["1"]}), test("CONTAINS", {"L": []})]:
        yield case("Scan", "type", ScanFilter={"n1": wrong})
    for wrong in [
        {}, {"Exists": True}, {"Exists": False, "Value": one}, test("NULL") | {"Exists": False},
        test("EQ", one) | {"Value": one},
    ]:
        yield case("DeleteItem", "expectation", Expected={"n1": wrong})
    for action, value in [("PUT", None), ("ADD", text), ("DELETE", one)]:
        update = {"Action": action} | ({"Value": value} if value else {})
        yield case("UpdateItem", "action", AttributeUpdates={"n1": update})
    yield case("UpdateItem", "key", AttributeUpdates={"pk": {"Value": text}})
    for names in [[], ["n1", "n1"]]:
        yield case("GetItem", "names", AttributesToGet=names)
    for keys in [
        {}, {"sk": test("EQ", one)}, {"pk": test("GT", text)}, {"pk": test("EQ", one)},
        partition | {"sk": test("NE", one)}, partition | {"n1": test("EQ", one)},
    ]:
        yield case("Query", "keys", KeyConditions=keys)
    yield case("Query", "filter", KeyConditions=partition, QueryFilter={"sk": test("EQ", one)})
    absent = {"n1": test("NULL")}
    yield case("GetItem", "both", AttributesToGet=["n1"], ProjectionExpression="n1")
    yield case("UpdateItem", "both", Expected=absent, UpdateExpression="REMOVE n1")
    yield case("Scan", "both", ScanFilter=absent, ProjectionExpression="n1")
