"""Invalid requests, each with one fault and the error that DynamoDB returns for that fault."""

import re
from collections.abc import Iterator

from cases import ARN_OF, Case, Table
from client import Json

VALIDATION = "ValidationException"
SERIALIZATION = "SerializationException"
NOT_FOUND = "ResourceNotFoundException"

# The faults refer to this item, in a table with the same key types.
KEY = {"pk": {"S": "fixed"}, "sk": {"N": "1"}}
ITEM = KEY | {"n1": {"N": "1"}, "s1": {"S": "a"}, "l1": {"L": []}, "m1": {"M": {}}}

VALUES: Json = {
    ":s": {"S": "fixed"}, ":e": {"S": ""}, ":n": {"N": "1"}, ":n2": {"N": "2"}, ":l": {"L": []},
    ":big": {"N": "9e125"}, ":ss": {"SS": ["a"]},
}


def nested(depth: int) -> Json:
    return {"S": "a"} if depth == 1 else {"L": [nested(depth - 1)]}


# A fault's name is "group: detail". Agreed differences refer to the group or to the whole name.
INVALID_VALUES: dict[str, Json] = {
    "value: no type": {},
    "value: two types": {"S": "a", "N": "1"},
    "value: unknown type": {"X": "a"},
    "value: NULL is false": {"NULL": False},
    "set: empty SS": {"SS": []},
    "set: empty NS": {"NS": []},
    "set: empty BS": {"BS": []},
    "set: duplicates": {"SS": ["a", "a"]},
    "set: equal numbers": {"NS": ["1", "1.0"]},
    "number: text": {"N": "one"},
    "number: empty": {"N": ""},
    "number: NaN": {"N": "NaN"},
    "number: 39 digits": {"N": "1" * 39},
    "number: too large": {"N": "1e126"},
    "number: too small": {"N": "1e-131"},
    "number: nested text": {"L": [{"N": "one"}]},
    "nesting: 33 levels": nested(33),
    "size: item": {"S": "x" * 409_600},
}

WRONG_JSON_TYPES: dict[str, Json] = {
    "JSON type: S": {"S": 1},
    "JSON type: N": {"N": 1},
    "JSON type: L": {"L": {}},
    "JSON type: base64": {"B": "abc"},
}

INVALID_KEYS: dict[str, Json] = {
    "key: no sort key": {"pk": KEY["pk"]},
    "key: wrong type": KEY | {"sk": {"S": "1"}},
    "key: empty": KEY | {"pk": {"S": ""}},
    "key: too long": KEY | {"pk": {"S": "x" * 2049}},
}

INVALID_CONDITIONS = {
    "syntax: empty": "",
    "syntax: no operator": "n1",
    "syntax: !=": "n1 != :n",
    "syntax: literal": "n1 = 1",
    "syntax: open parenthesis": "(n1 = :n",
    "syntax: trailing AND": "n1 = :n AND",
    "syntax: empty IN": "n1 IN ()",
    "syntax: redundant parentheses": "((n1 = :n))",
    "syntax: unknown function": "exists(n1)",
    "syntax: function in upper case": "CONTAINS(s1, :s)",
    "syntax: too few operands": "contains(s1)",
    "syntax: size alone": "size(s1)",
    "syntax: function as operand": "attribute_exists(n1) = :n",
    "reserved word: condition": "name = :s",
    "placeholder: undefined name": "#x = :n",
    "placeholder: undefined value": "n1 = :x",
    "operand: same path twice": "n1 = n1",
    "operand: attribute_exists of a value": "attribute_exists(:s)",
    "operand: unknown type name": "attribute_type(n1, :s)",
    "operand: begins_with a number": "begins_with(s1, :n)",
    "operand: size of a number": "size(:n) = n1",
    "operand: bounds in the wrong order": "n1 BETWEEN :n2 AND :n",
    "operand: bounds of two types": "n1 BETWEEN :n AND :s",
    "operand: order of lists": "l1 < :l",
    "expression limit: 101 operands": f"n1 IN ({', '.join([':n'] * 101)})",
    "expression limit: 4097 bytes": "n1 = :n".ljust(4097),
}

INVALID_UPDATES = {
    "syntax: empty": "",
    "syntax: no keyword": "n1 = :n",
    "syntax: SET twice": "SET n1 = :n SET n2 = :n",
    "syntax: three summands": "SET n1 = :n + :n + :n",
    "syntax: trailing comma": "REMOVE n1,",
    "syntax: ADD of a path": "ADD n1 n2",
    "syntax: size in an update": "SET n1 = size(s1)",
    "syntax: negative index": "REMOVE l1[-1]",
    "reserved word: update": "SET name = :s",
    "placeholder: undefined name": "REMOVE #x",
    "placeholder: undefined value": "SET n1 = :x",
    "paths: same twice": "SET n1 = :n REMOVE n1",
    "paths: overlap": "SET m1 = :l, m1.a = :n",
    "paths: map and list": "REMOVE m1.a, m1[0]",
    "key: SET": "SET sk = :n2",
    "key: REMOVE": "REMOVE pk",
    "operand: sum with a string": "SET n1 = n1 + :s",
    "operand: list_append of a number": "SET l1 = list_append(l1, :n)",
    "operand: if_not_exists of a value": "SET n1 = if_not_exists(:n, :n2)",
    "operand: ADD of a string": "ADD s1 :s",
    "operand: ADD of a list": "ADD l1 :l",
    "operand: DELETE of a number": "DELETE n1 :n",
    "sum: too large": "SET n1 = :big + :big",
    "sum: too many digits": "ADD n1 :big",
}

INVALID_PROJECTIONS = {
    "syntax: empty": "",
    "syntax: trailing comma": "n1,",
    "reserved word: projection": "name",
    "placeholder: undefined name": "#x",
    "paths: same twice": "n1, n1",
    "paths: overlap": "m1, m1.a",
    "paths: map and list": "m1.a, m1[0]",
}

INVALID_KEY_CONDITIONS = {
    "key condition: no partition key": "sk = :n",
    "key condition: range of partition keys": "pk > :s",
    "key condition: OR": "pk = :s OR sk = :n",
    "key condition: <>": "pk = :s AND sk <> :n",
    "key condition: two for the sort key": "pk = :s AND sk > :n AND sk < :n2",
    "key condition: other attribute": "pk = :s AND n1 = :n",
    "key condition: wrong type": "pk = :s AND sk = :s",
    "key condition: begins_with a number": "pk = :s AND begins_with(sk, :n)",
    "key condition: bounds in the wrong order": "pk = :s AND sk BETWEEN :n2 AND :n",
    "key condition: empty value": "pk = :e",
}


def expression(parameter: str, text: str) -> Json:
    """The parameter, and the values that its text uses."""
    used = {name: VALUES[name] for name in re.findall(r":\w+", text) if name in VALUES}
    return {parameter: text} | ({"ExpressionAttributeValues": used} if used else {})


def item_faults() -> Iterator[tuple[str, str, Json]]:
    """Yields the fault, the operation, and the body without TableName."""
    key: Json = {"Key": KEY}
    query = expression("KeyConditionExpression", "pk = :s")
    for fault, value in (INVALID_VALUES | WRONG_JSON_TYPES).items():
        yield fault, "PutItem", {"Item": KEY | {"a": value}}
    for fault, invalid in INVALID_KEYS.items():
        yield fault, "PutItem", {"Item": invalid}
        for operation in ("GetItem", "UpdateItem", "DeleteItem"):
            yield fault, operation, {"Key": invalid}
    for fault, text in INVALID_CONDITIONS.items():
        yield fault, "DeleteItem", key | expression("ConditionExpression", text)
    for fault, text in INVALID_UPDATES.items():
        yield fault, "UpdateItem", key | expression("UpdateExpression", text)
    for fault, text in INVALID_PROJECTIONS.items():
        yield fault, "GetItem", key | expression("ProjectionExpression", text)
    for fault, text in INVALID_KEY_CONDITIONS.items():
        yield fault, "Query", expression("KeyConditionExpression", text)

    remove = key | {"UpdateExpression": "REMOVE n1"}
    names, values = "ExpressionAttributeNames", "ExpressionAttributeValues"
    yield "key: extra attribute", "GetItem", {"Key": ITEM}
    yield "placeholder: unused name", "UpdateItem", remove | {names: {"#x": "a"}}
    yield "placeholder: unused value", "UpdateItem", remove | {values: {":x": {"N": "1"}}}
    yield "placeholder: no names", "UpdateItem", remove | {names: {}}
    yield "placeholder: no expression", "DeleteItem", key | {values: {":x": {"N": "1"}}}
    yield "parameter: no Key", "GetItem", {}
    yield "parameter: no Item", "PutItem", {}
    yield "parameter: no key condition", "Query", {}
    yield "parameter: ALL_NEW", "PutItem", {"Item": ITEM, "ReturnValues": "ALL_NEW"}
    yield "parameter: UPDATED_OLD", "DeleteItem", key | {"ReturnValues": "UPDATED_OLD"}
    yield "parameter: unknown ReturnValues", "UpdateItem", remove | {"ReturnValues": "ALL"}
    yield "parameter: unknown capacity", "GetItem", key | {"ReturnConsumedCapacity": "ALL"}
    yield "parameter: Limit 0", "Query", query | {"Limit": 0}
    yield "parameter: unknown Select", "Query", query | {"Select": "ALL"}
    yield "Select: no projection", "Query", query | {"Select": "SPECIFIC_ATTRIBUTES"}
    yield "Select: COUNT", "Query", query | {"Select": "COUNT", "ProjectionExpression": "n1"}
    yield "Select: no index", "Query", query | {"Select": "ALL_PROJECTED_ATTRIBUTES"}
    yield "filter: key attribute", "Query", query | {"FilterExpression": "attribute_exists(sk)"}
    yield "start: no sort key", "Query", query | {"ExclusiveStartKey": {"pk": KEY["pk"]}}
    yield "start: other partition", "Query", query | {"ExclusiveStartKey": KEY | {"pk": {"S": "a"}}}
    yield "start: no sort key", "Scan", {"ExclusiveStartKey": {"pk": KEY["pk"]}}
    yield "segment: no total", "Scan", {"Segment": 0}
    yield "segment: only the total", "Scan", {"TotalSegments": 2}
    yield "segment: too high", "Scan", {"Segment": 2, "TotalSegments": 2}
    yield "JSON type: Limit", "Scan", {"Limit": "one"}


def batch_faults(name: str) -> Iterator[tuple[str, str, Json]]:
    """Yields the fault, the operation, and RequestItems."""
    many = [KEY | {"sk": {"N": str(number)}} for number in range(101)]
    delete, wrong = {"DeleteRequest": {"Key": KEY}}, INVALID_KEYS["key: wrong type"]
    for operation in ("BatchGetItem", "BatchWriteItem"):
        yield "batch: no table", operation, {}
    yield "batch: no keys", "BatchGetItem", {name: {"Keys": []}}
    yield "batch: 101 keys", "BatchGetItem", {name: {"Keys": many}}
    yield "batch: same key twice", "BatchGetItem", {name: {"Keys": [KEY, KEY]}}
    yield "batch: invalid key", "BatchGetItem", {name: {"Keys": [wrong]}}
    yield "batch: no writes", "BatchWriteItem", {name: []}
    deletes = [{"DeleteRequest": {"Key": key}} for key in many[:26]]
    yield "batch: 26 writes", "BatchWriteItem", {name: deletes}
    yield "batch: same key twice", "BatchWriteItem", {name: [{"PutRequest": {"Item": KEY}}, delete]}
    yield "batch: invalid key", "BatchWriteItem", {name: [delete, {"PutRequest": {"Item": wrong}}]}


def table_faults(table: Table) -> Iterator[tuple[str, Json]]:
    """Yields the fault, and the parameters that make a CreateTable invalid."""
    keys, types = table.definition()["KeySchema"], table.definition()["AttributeDefinitions"]
    units = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}
    yield "table name: too short", {"TableName": "ab"}
    yield "table name: space", {"TableName": f"{table.name} x"}
    yield "schema: no keys", {"KeySchema": []}
    yield "schema: sort key first", {"KeySchema": keys[::-1]}
    yield "schema: undefined key", {"AttributeDefinitions": types[:1]}
    yield "schema: unused definition", {"KeySchema": keys[:1]}
    boolean = types[1] | {"AttributeType": "BOOL"}
    yield "schema: type BOOL", {"AttributeDefinitions": [types[0], boolean]}
    yield "billing: no throughput", {"BillingMode": "PROVISIONED"}
    yield "billing: both", {"ProvisionedThroughput": units}


def cases(table: Table) -> Iterator[Case]:
    """The table must contain ITEM."""
    name, absent = table.name, f"{table.name}-absent"
    for fault, operation, body in item_faults():
        error = SERIALIZATION if fault.startswith("JSON type") else VALIDATION
        writes = [] if operation in ("GetItem", "Query", "Scan") else [(table, KEY)]
        yield Case(operation, {"TableName": name} | body, writes, fault=fault, error=error)
    for fault, operation, items in batch_faults(name):
        body = {"RequestItems": items}
        yield Case(operation, body, [(table, KEY)], fault=fault, error=VALIDATION)
    for at, (fault, change) in enumerate(table_faults(table)):
        body = table.definition() | {"TableName": f"{name}-invalid-{at}"} | change
        yield Case("CreateTable", body, fault=fault, error=VALIDATION)
    yield Case("CreateTable", table.definition(), fault="in use", error="ResourceInUseException")
    yield Case("ListTables", {"Limit": 101}, fault="parameter: 101 tables", error=VALIDATION)
    yield Case("Dance", {}, fault="unknown operation", error="UnknownOperationException")

    for fault, tags in {"tags: empty key": [{"Key": "", "Value": "a"}], "tags: none": []}.items():
        body = {"ResourceArn": ARN_OF + name, "Tags": tags}
        yield Case("TagResource", body, fault=fault, error=VALIDATION)

    missing: Json = {"TableName": absent}
    for operation, body in {
        "GetItem": missing | {"Key": KEY},
        "PutItem": missing | {"Item": KEY},
        "UpdateItem": missing | {"Key": KEY},
        "DeleteItem": missing | {"Key": KEY},
        "Query": missing | expression("KeyConditionExpression", "pk = :s"),
        "Scan": missing,
        "BatchGetItem": {"RequestItems": {absent: {"Keys": [KEY]}}},
        "BatchWriteItem": {"RequestItems": {absent: [{"DeleteRequest": {"Key": KEY}}]}},
        "DescribeTable": missing,
        "DeleteTable": missing,
        "DescribeTimeToLive": missing,
        "ListTagsOfResource": {"ResourceArn": ARN_OF + absent},
    }.items():
        yield Case(operation, body, fault=f"no such table: {operation}", error=NOT_FOUND)
