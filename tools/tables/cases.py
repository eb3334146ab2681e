"""Test cases, and the test's record of each table."""

import json
from dataclasses import dataclass, field

from client import Json

# In `ResourceArn`, this prefix and a table's name stand for the table's ARN on each server.
ARN_OF = "ARN of "


@dataclass
class Table:
    name: str
    # The types of the key attributes "pk" and, if the table has one, "sk".
    types: dict[str, str]
    # The items that all three servers hold, by the JSON of their key.
    items: dict[str, Json] = field(default_factory=dict)

    def get(self, key: Json) -> Json | None:
        return self.items.get(json.dumps(key, sort_keys=True))

    def put(self, key: Json, item: Json | None) -> None:
        if item is None:
            self.items.pop(json.dumps(key, sort_keys=True), None)
        else:
            self.items[json.dumps(key, sort_keys=True)] = item

    def definition(self) -> Json:
        """The body of the table's CreateTable request."""
        roles = zip(self.types, ["HASH", "RANGE"], strict=False)
        return {
            "TableName": self.name,
            "KeySchema": [{"AttributeName": name, "KeyType": role} for name, role in roles],
            "AttributeDefinitions": [
                {"AttributeName": name, "AttributeType": kind} for name, kind in self.types.items()
            ],
            "BillingMode": "PAY_PER_REQUEST",
        }


@dataclass
class Case:
    operation: str
    body: Json
    # The items that the request may change.
    writes: list[tuple[Table, Json]] = field(default_factory=list)
    # Properties of the request and of its target items, which agreed differences refer to.
    facts: set[str] = field(default_factory=set)
    # Whether a plain table must reject the request.
    needs_old_item: bool = False
    # For an invalid request: the name of its fault, and the error that Quorate must return.
    fault: str = ""
    error: str = ""
