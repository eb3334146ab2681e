"""Random requests for items. Each request is well formed, but may fail on the stored item."""

from random import Random

import values
from cases import Case, Table
from client import Json
from expressions import Expressions


def random_case(rng: Random, tables: list[Table], plain: bool) -> Case:
    table = rng.choice(tables)
    weights = {
        "PutItem": 15, "UpdateItem": 35, "DeleteItem": 6, "GetItem": 10, "Query": 20, "Scan": 7,
        "BatchGetItem": 3, "BatchWriteItem": 5,
    }
    match rng.choices(list(weights), list(weights.values()))[0]:
        case "GetItem":
            case = get(rng, table)
        case "Query":
            case = query(rng, table)
        case "Scan":
            case = scan(rng, table)
        case "BatchGetItem":
            case = batch_get(rng, rng.sample(tables, rng.randint(1, 2)))
        case "BatchWriteItem":
            case = batch_write(rng, rng.sample(tables, rng.randint(1, 2)), deletes=0.3)
        case operation:
            case = write(rng, table, operation, blind=rng.random() < (0.6 if plain else 0.05))
    if rng.random() < 0.05:
        case.body["ReturnConsumedCapacity"] = rng.choice(["NONE", "TOTAL", "INDEXES"])
    return case


def write(rng: Random, table: Table, operation: str, blind: bool) -> Case:
    key = values.key(rng, table)
    if table.get(key) is None:
        # A second draw makes writes to existing items more frequent.
        key = values.key(rng, table)
    expressions = Expressions(rng, [table.get(key)])
    body: Json = {"TableName": table.name}
    body |= {"Item": values.item(rng, key)} if operation == "PutItem" else {"Key": key}
    returns = ["NONE", "ALL_OLD"]
    if operation == "UpdateItem":
        returns += ["ALL_NEW", "UPDATED_OLD", "UPDATED_NEW"]
        if rng.random() < 0.97:
            body["UpdateExpression"] = expressions.update(blind)
    if not blind and rng.random() < (0.25 if operation == "UpdateItem" else 0.8):
        body["ConditionExpression"] = expressions.condition()
        if rng.random() < 0.15:
            body["ReturnValuesOnConditionCheckFailure"] = rng.choice(["NONE", "ALL_OLD"])
    if rng.random() < 0.5:
        body["ReturnValues"] = "NONE" if blind else rng.choice(returns)
    if rng.random() < 0.03:
        body["ReturnItemCollectionMetrics"] = rng.choice(["NONE", "SIZE"])
    needs_old_item = expressions.needs_old_item or body.get("ReturnValues", "NONE") != "NONE"
    body |= expressions.placeholders()
    return Case(operation, body, [(table, key)], expressions.facts, needs_old_item)


def get(rng: Random, table: Table) -> Case:
    key = values.key(rng, table)
    expressions = Expressions(rng, [table.get(key)])
    body = {"TableName": table.name, "Key": key} | reading(rng, expressions, 0.8)
    return Case("GetItem", body, facts=expressions.facts)


def reading(rng: Random, expressions: Expressions, projections: float) -> Json:
    """The last parameters of each read. Only consistent reads have one correct answer."""
    body: Json = {"ConsistentRead": True}
    if rng.random() < projections:
        body["ProjectionExpression"] = expressions.projection()
    return body | expressions.placeholders()


def page(rng: Random, table: Table, expressions: Expressions) -> Json:
    """The parameters that Query and Scan share."""
    body: Json = {"TableName": table.name}
    if rng.random() < 0.5:
        body["FilterExpression"] = expressions.condition()
    if rng.random() < 0.4:
        body["Limit"] = rng.randint(1, 6)
    body |= reading(rng, expressions, 0.25)
    if rng.random() < 0.2:
        whole = rng.choice(["ALL_ATTRIBUTES", "COUNT"])
        body["Select"] = "SPECIFIC_ATTRIBUTES" if "ProjectionExpression" in body else whole
    return body


def query(rng: Random, table: Table) -> Case:
    partition = values.key(rng, table)["pk"]
    expressions = Expressions(rng, [i for i in table.items.values() if i["pk"] == partition])
    parts = [f"{expressions.path(('pk',))} = {expressions.value(partition)}"]
    if "sk" in table.types and rng.random() < 0.7:
        kind = table.types["sk"]
        choices = values.key_values(kind)
        low, high = sorted(rng.choices(choices, k=2), key=choices.index)
        name = expressions.path(("sk",))
        operator = rng.choice(["=", "<", "<=", ">", ">=", "BETWEEN", "begins_with"])
        if operator == "begins_with" and kind != "N":
            parts.append(f"begins_with({name}, {expressions.value(low)})")
        elif operator in ("BETWEEN", "begins_with"):
            parts.append(f"{name} BETWEEN {expressions.value(low)} AND {expressions.value(high)}")
        else:
            parts.append(f"{name} {operator} {expressions.value(rng.choice([low, high]))}")
        rng.shuffle(parts)
        expressions.note("BETWEEN first", "BETWEEN" in parts[0])
    body = {"KeyConditionExpression": " AND ".join(parts)} | page(rng, table, expressions)
    if rng.random() < 0.5:
        body["ScanIndexForward"] = rng.random() < 0.3
    return Case("Query", body, facts=expressions.facts)


def scan(rng: Random, table: Table) -> Case:
    expressions = Expressions(rng, list(table.items.values()))
    body = page(rng, table, expressions)
    if rng.random() < 0.3:
        body |= {"Segment": 0, "TotalSegments": rng.randint(1, 3)}
        expressions.note("segments of binary keys", table.types["pk"] == "B")
    return Case("Scan", body, facts=expressions.facts)


def batch_get(rng: Random, tables: list[Table]) -> Case:
    case = Case("BatchGetItem", {"RequestItems": {}})
    for table in tables:
        keys = values.keys(rng, table, 6)
        expressions = Expressions(rng, [table.get(key) for key in keys])
        case.body["RequestItems"][table.name] = {"Keys": keys} | reading(rng, expressions, 0.4)
        case.facts |= expressions.facts
    return case


def batch_write(rng: Random, tables: list[Table], deletes: float) -> Case:
    case = Case("BatchWriteItem", {"RequestItems": {}})
    for table in tables:
        keys = values.keys(rng, table, 5)
        case.writes += [(table, key) for key in keys]
        case.body["RequestItems"][table.name] = [
            {"DeleteRequest": {"Key": key}}
            if rng.random() < deletes
            else {"PutRequest": {"Item": values.item(rng, key)}}
            for key in keys
        ]
    return case
