"""Recognizes the agreed differences. README.md gives each reason and the servers that deviate.

A rule takes a comparison, and returns the oracle's answer as it would be without the difference.
Most rules cannot compute that answer. They return Quorate's answer if their narrow condition holds.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from decimal import MAX_PREC, Context, Decimal, InvalidOperation
from pathlib import Path
from typing import Any

from cases import Case
from client import CRASH, Answer, Json
from invalid import VALIDATION

FAILED = "ConditionalCheckFailedException"
MISMATCH = "ADD or DELETE across types"


@dataclass
class Comparison:
    case: Case
    plain: bool
    ours: Answer
    oracle: str
    theirs: Answer

    def has(self, *facts: str) -> bool:
        return not self.case.facts.isdisjoint(facts)

    def condition_differs(self) -> bool:
        """Whether a condition or a filter has a different result on the oracle."""
        if self.case.writes:
            return (self.ours.error == FAILED) != (self.theirs.error == FAILED)
        scanned = self.ours.body.get("ScannedCount")
        return scanned is not None and scanned == self.theirs.body.get("ScannedCount")

    def fails(self) -> bool:
        return self.theirs.error in (CRASH, VALIDATION)

    def returns_updated(self) -> bool:
        return self.case.body.get("ReturnValues") in ("UPDATED_OLD", "UPDATED_NEW")


Rule = Callable[[Comparison], Answer]


def explain(comparison: Comparison) -> list[str]:
    """The names of the differences that explain the oracle's answer. Empty if anything remains."""
    names = []
    for name, rule in RULES.items():
        if SERVERS[name].isdisjoint([comparison.oracle, "quorate"]):
            continue
        corrected = rule(comparison)
        if corrected != comparison.theirs:
            names.append(name)
            comparison = replace(comparison, theirs=corrected)
        if corrected == comparison.ours:
            return names
    return []


def when(test: Callable[[Comparison], object]) -> Rule:
    return lambda c: c.ours if test(c) else c.theirs


def field(name: str, test: Callable[[Comparison], object]) -> Rule:
    """A difference in one field of the response. The rest must still be equal."""

    def rule(c: Comparison) -> Answer:
        if c.ours.error != c.theirs.error or not test(c):
            return c.theirs
        body: Json = {key: value for key, value in c.theirs.body.items() if key != name}
        return replace(c.theirs, body=body | {k: v for k, v in c.ours.body.items() if k == name})

    return rule


def condition(fact: str) -> Rule:
    return when(lambda c: c.has(fact) and c.condition_differs())


def failure(*facts: str) -> Rule:
    return when(lambda c: c.has(*facts) and c.fails())


def faults(*names: str) -> Rule:
    """The oracle mishandles these invalid requests. A name may stand for a group of faults."""
    return when(lambda c: c.case.fault in names or c.case.fault.split(":")[0] in names)


def trim_numbers(value: Any) -> Any:
    if isinstance(value, list):
        return [trim_numbers(element) for element in value]
    if not isinstance(value, dict):
        return value
    if isinstance(value.get("N"), str):
        try:
            number = Decimal(value["N"]).normalize(Context(prec=MAX_PREC))
        except InvalidOperation:
            return value
        return {"N": f"{number:f}" if number else "0"}
    return {name: trim_numbers(inner) for name, inner in value.items()}


def creates_key_only(c: Comparison) -> bool:
    if not c.has("only removals from a missing item") or c.ours.error or c.ours.items != [None]:
        return False
    rejected = c.has("update without a parent") and c.fails()
    return rejected or c.theirs.items == [c.case.body["Key"]]


RULES: dict[str, Rule] = {
    # Fields of responses.
    "number-form": lambda c: replace(
        c.theirs, body=trim_numbers(c.theirs.body), items=trim_numbers(c.theirs.items)
    ),
    "capacity": field(
        "ConsumedCapacity",
        lambda c: c.case.body.get("ReturnConsumedCapacity", "NONE") == "NONE",
    ),
    "collection-metrics": field(
        "ItemCollectionMetrics", lambda c: c.theirs.body.get("ItemCollectionMetrics") == {}
    ),
    "last-key": field(
        "LastEvaluatedKey",
        lambda c: "LastEvaluatedKey" not in c.theirs.body
        and c.theirs.body.get("ScannedCount") == c.case.body.get("Limit"),
    ),
    "empty-attributes": field(
        "Attributes",
        lambda c: c.theirs.body.get("Attributes") == {} and "Attributes" not in c.ours.body,
    ),
    "updated-attributes": field("Attributes", Comparison.returns_updated),
    "item-on-failure": field(
        "Item", lambda c: c.case.body.get("ReturnValuesOnConditionCheckFailure") == "ALL_OLD"
    ),
    # Conditions.
    "two-missing": condition("two missing values"),
    "confused-types": condition("confusable types"),
    "binary-search": condition("search in a binary"),
    "binary-as-text": condition("search for bytes above 127"),
    "documents": condition("two documents"),
    "empty-or-false": condition("empty or false"),
    "string-size": condition("size beyond 16 bits"),
    "mixed-order": failure("order across types"),
    "no-size": failure("no size"),
    "grammar": failure("operand in parentheses", "value first", "BETWEEN first"),
    "not-twice": failure("NOT twice"),
    # Updates.
    "removal-creates": when(creates_key_only),
    "no-expression": when(
        lambda c: c.case.operation == "UpdateItem"
        and "UpdateExpression" not in c.case.body
        and c.theirs.error == CRASH
    ),
    "update-errors": when(
        lambda c: c.ours.error == VALIDATION
        and c.has("missing operand", "operand of another type", "update without a parent", MISMATCH)
    ),
    "list-indexes": when(lambda c: c.has("several actions in one list") and not c.ours.error),
    "shared-operand": when(
        lambda c: c.has("copy of an attribute that changes") and not c.ours.error and not c.fails()
    ),
    # Reads.
    "list-projection": when(
        lambda c: c.has("projection of a list element")
        or (c.has("projection through a scalar") and c.fails())
    ),
    "binary-segments": failure("segments of binary keys"),
    # Legacy parameters.
    "legacy-or": when(
        lambda c: c.case.body.get("ConditionalOperator") == "OR" and c.condition_differs()
    ),
    "exists-value": condition("legacy Exists with a value"),
    "not-contains": condition("NOT_CONTAINS of a missing attribute"),
    "partial-legacy": when(
        lambda c: c.has("AttributesToGet")
        or c.case.body.keys() & {"AttributeUpdates", "QueryFilter"}
        or (c.case.body.keys() & {"Expected", "ScanFilter"} and c.condition_differs())
    ),
    # Indexes.
    "local-fetch": field("Items", lambda c: c.has("attributes from the table")),
    "not-projected": faults("index: not projected"),
    "index-changes": when(lambda c: c.has("changed indexes")),
    # Tables.
    "list-start": when(lambda c: c.has("new start") and c.theirs.body == {"TableNames": []}),
    "repeated-tag": field(
        "Tags",
        lambda c: c.ours.body.get("Tags")
        and all(tag in c.theirs.body.get("Tags", []) for tag in c.ours.body["Tags"]),
    ),
    "time-to-live": when(lambda c: c.case.operation == "UpdateTimeToLive" or c.has("time to live")),
    "table-arn": failure("ARN as TableName"),
    # Invalid requests.
    "limits": faults("nesting", "expression limit", "sum", "tags: empty key"),
    "order-of-lists": faults("operand: order of lists"),
    "lax-dynalite": faults(
        "Select", "key condition: empty value", "parameter: UPDATED_OLD", "segment: no total",
        "index: empty",
    ),
    "lax-moto": faults(
        "value", "set", "number", "JSON type", "key", "syntax", "placeholder", "operand", "paths",
        "key condition", "parameter", "filter", "start", "batch", "table name", "schema", "tags",
        "unknown operation", "no such table: DescribeTimeToLive", "legacy", "index",
    ),
}


def read_servers() -> dict[str, set[str]]:
    """The servers that deviate, by difference. A rule without a reason in README.md is an error."""
    text = Path(__file__).with_name("README.md").read_text()
    rows = re.findall(r"^\| `([a-z-]+)` \| ([a-z, ]+) \| .+ \|$", text, re.MULTILINE)
    servers = {name: set(names.split(", ")) for name, names in rows}
    if unmatched := servers.keys() ^ RULES.keys():
        raise RuntimeError(f"README.md and RULES must both list {', '.join(sorted(unmatched))}")
    return servers


SERVERS = read_servers()
