"""Uses quorum tables with boto3, one step at a time: `with_boto3.py STEP URL`."""

import sys
from typing import Any

import boto3
from boto3.dynamodb.conditions import Key


def create(dynamodb: Any) -> None:
    orders = dynamodb.create_table(
        TableName="orders",
        KeySchema=[
            {"AttributeName": "user", "KeyType": "HASH"},
            {"AttributeName": "number", "KeyType": "RANGE"},
        ],
        AttributeDefinitions=[
            {"AttributeName": "user", "AttributeType": "S"},
            {"AttributeName": "number", "AttributeType": "N"},
        ],
        BillingMode="PAY_PER_REQUEST",
        Tags=[{"Key": "quorate:w", "Value": "2"}, {"Key": "quorate:r", "Value": "2"}],
    )
    orders.wait_until_exists()
    with orders.batch_writer() as batch:
        for number in range(100):
            batch.put_item(Item={"user": "42", "number": number, "state": "open"})


def change(dynamodb: Any) -> None:
    orders = dynamodb.Table("orders")
    for number in range(100):
        key = {"user": "42", "number": number}
        if number % 2 == 0:
            orders.delete_item(Key=key)
            assert "Item" not in orders.get_item(Key=key)
        else:
            orders.put_item(Item={**key, "state": "paid"})
            assert orders.get_item(Key=key)["Item"]["state"] == "paid"
    check_items(orders)


def check(dynamodb: Any) -> None:
    """Reads only the copy of the node at the URL."""

    def one_copy(params: dict[str, Any], **_: Any) -> None:
        params["headers"]["x-quorate-r"] = "1"

    dynamodb.meta.client.meta.events.register("before-call.dynamodb", one_copy)
    check_items(dynamodb.Table("orders"))


def check_items(orders: Any) -> None:
    items = orders.query(KeyConditionExpression=Key("user").eq("42"))["Items"]
    assert items == [{"user": "42", "number": n, "state": "paid"} for n in range(1, 100, 2)]


def carts(dynamodb: Any) -> None:
    table = dynamodb.create_table(
        TableName="carts",
        KeySchema=[{"AttributeName": "user", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "user", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
        Tags=[{"Key": "quorate:conflict", "Value": "keep-all"}],
    )
    table.put_item(Item={"user": "42", "things": {"book"}})
    phone, laptop = (table.get_item(Key={"user": "42"})["Item"] for _ in range(2))
    table.put_item(Item={**phone, "things": {"book", "pen"}})
    table.put_item(Item={**laptop, "things": {"book", "lamp"}})

    cart = table.get_item(Key={"user": "42"})["Item"]
    siblings = cart.pop("quorate:siblings")
    assert [sibling["things"] for sibling in siblings] == [{"book", "lamp"}, {"book", "pen"}]
    for sibling in siblings:
        cart["things"] |= sibling["things"]
    table.put_item(Item=cart)
    merged = table.get_item(Key={"user": "42"})["Item"]
    assert merged["things"] == {"book", "lamp", "pen"} and "quorate:siblings" not in merged


if __name__ == "__main__":
    step = {"create": create, "change": change, "check": check, "carts": carts}[sys.argv[1]]
    step(boto3.resource("dynamodb", endpoint_url=sys.argv[2]))
