"""Valid requests that the generators would miss: limits, unusual forms, and table settings."""

from collections.abc import Iterator
from itertools import product

from cases import ARN_OF, Case, Table
from client import Json
from invalid import ITEM, KEY, expression, nested


def item_cases(table: Table) -> Iterator[Case]:
    """Leaves ITEM in the table."""
    name: Json = {"TableName": table.name}

    def put(item: Json) -> Case:
        return Case("PutItem", name | {"Item": item}, [(table, KEY)])

    numbers = ["007", "1.50", "-0", "1E+3", "25e-3", ".5", "1e125", "-1e-130", "9" * 38]
    yield put(KEY | {f"n{at}": {"N": number} for at, number in enumerate(numbers)})
    yield put(KEY | {"a": nested(32)})
    yield put(KEY | {"a": {"SS": ["", "a"]}, "b": {"BS": [""]}})
    yield put(KEY | {"a": {"S": "x" * 400_000}})
    yield put(ITEM | {"n1": {"N": "1" * 38}})
    add = name | {"Key": KEY} | expression("UpdateExpression", "ADD n1 :n")
    yield Case("UpdateItem", add, [(table, KEY)], needs_old_item=True)
    yield put(ITEM | {"s1": {"S": "é𝄞"}})
    for text, fact in {
        "size(s1) > :n2": "size beyond 16 bits",
        "(n1) = (:n)": "operand in parentheses",
        "not not n1=:n": "NOT twice",
        f"n1 IN ({', '.join([':n2'] * 98)}, :n)": "",
        "n1 = :n".ljust(4096): "",
    }.items():
        body: Json = name | {"ConsistentRead": True} | expression("FilterExpression", text)
        body["KeyConditionExpression"] = "pk = :pk"
        body["ExpressionAttributeValues"][":pk"] = KEY["pk"]
        yield Case("Query", body, facts={fact})
    for text, fact in [("(pk = :s) and (sk = :n)", ""), ("pk = :s AND :n2 > sk", "value first")]:
        body = name | {"ConsistentRead": True} | expression("KeyConditionExpression", text)
        yield Case("Query", body, facts={fact})
    get = name | {"Key": KEY, "ConsistentRead": True}
    yield Case("GetItem", get | {"Key": KEY | {"sk": {"N": "10e-1"}}})
    yield Case("GetItem", get | {"ProjectionExpression": None, "ReturnConsumedCapacity": None})
    yield Case("GetItem", get | {"TableName": ARN_OF + table.name}, facts={"ARN as TableName"})
    yield put(ITEM)
    yield from boundaries(table)


def boundaries(table: Table) -> Iterator[Case]:
    """Each comparison with a value below, at and above 1, which ITEM has in "n1" and "sk"."""
    query: Json = {"TableName": table.name, "ConsistentRead": True}
    forms = [f"{comparator} :v" for comparator in ("=", "<>", "<", "<=", ">", ">=")]
    for form, number in product([*forms, "BETWEEN :v AND :v"], ["0", "1", "2"]):
        body = query | {"ExpressionAttributeValues": {":pk": KEY["pk"], ":v": {"N": number}}}
        filtered = {"KeyConditionExpression": "pk = :pk", "FilterExpression": f"n1 {form}"}
        yield Case("Query", body | filtered)
        if not form.startswith("<>"):
            yield Case("Query", body | {"KeyConditionExpression": f"pk = :pk AND sk {form}"})


def table_cases(tables: list[Table], prefix: str) -> Iterator[Case]:
    """The names of all tables must begin with the prefix, and be in ascending order."""
    name = {"TableName": tables[0].name}
    for table in tables:
        yield Case("DescribeTable", {"TableName": table.name})
    yield Case("ListTables", {"ExclusiveStartTableName": tables[0].name, "Limit": 2})
    yield Case("ListTables", {"ExclusiveStartTableName": prefix, "Limit": 1}, facts={"new start"})

    yield Case("DescribeTimeToLive", name)
    for enabled in (True, False):
        specification = {"AttributeName": "expires", "Enabled": enabled}
        yield Case("UpdateTimeToLive", name | {"TimeToLiveSpecification": specification})
        yield Case("DescribeTimeToLive", name, facts={"time to live"} if enabled else set())

    arn: Json = {"ResourceArn": ARN_OF + tables[0].name}
    changes: list[tuple[str, Json]] = [
        ("TagResource", {"Tags": [{"Key": "team", "Value": "a"}, {"Key": "env", "Value": "b c"}]}),
        ("TagResource", {"Tags": [{"Key": "team", "Value": "b"}]}),
        ("UntagResource", {"TagKeys": ["env", "absent"]}),
    ]
    for operation, body in changes:
        yield Case(operation, arn | body)
        yield Case("ListTagsOfResource", arn)


def unsupported(table: Table) -> Iterator[tuple[str, Case]]:
    """Requests that DynamoDB accepts, each with the name that Quorate's error must contain."""
    create = table.definition() | {"TableName": f"{table.name}-streamed"}
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    yield "StreamSpecification", Case("CreateTable", create | {"StreamSpecification": stream})
