"""Sends the same requests to Quorate, moto and dynalite, and compares the answers.

See README.md.
"""

import argparse
import json
import secrets
import sys
import time
from collections import Counter
from dataclasses import replace
from random import Random

import differences
import fixed
import indexes
import invalid
import legacy
import valid
from answers import ask
from cases import Case, Table
from client import Answer, Json, Server
from differences import Comparison

SCHEMAS = [{"pk": "S", "sk": "N"}, {"pk": "N", "sk": "S"}, {"pk": "B", "sk": "B"}, {"pk": "S"}]
KIND_TAG = "quorate:kind"
ACTIVE_SECONDS_MAX = 30
PRINTED_CHARS_MAX = 3000

AGREED = "all three agree"
ONE_AGREES = "one oracle agrees, the other has a listed difference"
NONE_AGREES = "no oracle agrees, all differences are listed"
REJECTED = "Quorate rejects by design, and names the reason"
UNEXPLAINED = "unexplained"


class Run:
    """All cases for one kind of table."""

    def __init__(self, servers: list[Server], kind: str) -> None:
        self.servers = servers
        self.quorate = servers[0]
        self.plain = kind == "plain"
        # A new name, because an interrupted run leaves its tables behind.
        self.prefix = f"differential-{secrets.token_hex(4)}-{kind}"
        self.tables = [Table(f"{self.prefix}-{at}", types) for at, types in enumerate(SCHEMAS)]
        self.arn_prefixes = {server.name: "" for server in servers}
        self.verdicts: Counter[str] = Counter()
        self.differences: Counter[str] = Counter()

    def run(self, rng: Random, requests: int) -> None:
        self.create_tables()
        for table in self.tables * 4:
            self.check(valid.batch_write(rng, [table], deletes=0))
        for _ in range(requests):
            self.check_pages(valid.random_case(rng, self.tables, self.plain))
        for _ in range(requests):
            self.check(rng.choice([legacy.read, legacy.write])(rng, rng.choice(self.tables)))
        first = self.tables[0]
        for case in fixed.table_cases(self.tables, self.prefix):
            self.check(case)
        for case in fixed.item_cases(first):
            self.check(case)
        self.store(first, invalid.KEY, invalid.ITEM)
        for name, case in fixed.unsupported(first):
            self.check_rejection(case, name)
        for case in [*invalid.cases(first), *legacy.invalid(first)]:
            self.check(case)
        for table in self.tables:
            self.check(Case("DeleteTable", {"TableName": table.name}))

    def run_indexes(self, rng: Random, requests: int) -> None:
        table = Table(f"{self.prefix}-indexed", SCHEMAS[0])
        self.create(table, indexes.DEFINITION)
        for turn in range(requests):
            if turn < 20 or rng.random() < 0.4:
                self.check(indexes.write(rng, table))
            else:
                index = rng.choice(indexes.GLOBAL + indexes.LOCAL)
                self.check_pages(indexes.read(rng, table, index))
        for case in indexes.invalid(table):
            self.check(case)
        self.check(indexes.change(table, Create=indexes.LATE))
        self.wait_active(table)
        for _ in range(10):
            self.check_pages(indexes.read(rng, table, indexes.LATE))
        self.check(indexes.change(table, Delete={"IndexName": indexes.LATE["IndexName"]}))
        self.check(Case("DescribeTable", {"TableName": table.name}))
        for server in self.servers:
            server.must("DeleteTable", {"TableName": table.name})

    def create_tables(self) -> None:
        units = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 7}
        provisioned = {"BillingMode": "PROVISIONED", "ProvisionedThroughput": units}
        for table in self.tables:
            self.create(table, {} if "sk" in table.types else provisioned)

    def create(self, table: Table, more: Json) -> None:
        tags = [{"Key": KIND_TAG, "Value": "plain" if self.plain else "conditional"}]
        self.check(Case("CreateTable", table.definition() | more | {"Tags": tags}))
        self.wait_active(table)

    def wait_active(self, table: Table) -> None:
        deadline = time.monotonic() + ACTIVE_SECONDS_MAX
        for server in self.servers:
            while True:
                found = server.must("DescribeTable", {"TableName": table.name})["Table"]
                states = {index["IndexStatus"] for index in found.get("GlobalSecondaryIndexes", [])}
                if states | {found["TableStatus"]} == {"ACTIVE"}:
                    break
                if time.monotonic() > deadline:
                    raise RuntimeError(f"{server.name}: {table.name} does not become ACTIVE")
                time.sleep(0.05)
            self.arn_prefixes[server.name] = found["TableArn"].removesuffix(table.name)

    def check_pages(self, case: Case) -> None:
        """Checks the case. For a Query, each further page is a new case."""
        start = self.check(case).body.get("LastEvaluatedKey")
        # DynamoDB cannot continue a Query in a table without a sort key.
        while start and "sk" in start:
            previous = start
            answer = self.check(replace(case, body=case.body | {"ExclusiveStartKey": start}))
            start = answer.body.get("LastEvaluatedKey")
            if start == previous:
                return

    def check(self, case: Case) -> Answer:
        """Returns Quorate's answer."""
        if self.plain and case.needs_old_item:
            return self.check_rejection(case, KIND_TAG)
        answers = {s.name: ask(s, case, self.arn_prefixes[s.name]) for s in self.servers}
        ours = answers["quorate"]
        deviating = [name for name, answer in answers.items() if answer != ours]
        listed = [
            differences.explain(Comparison(case, self.plain, ours, name, answers[name]))
            for name in deviating
        ]
        if case.fault:
            wrong = ours.error != case.error or ours.items != items_before(case)
        else:
            wrong = KIND_TAG in ours.message
        if wrong or not all(listed):
            self.report(case, answers)
        else:
            self.verdicts[[AGREED, ONE_AGREES, NONE_AGREES][len(deviating)]] += 1
            self.differences.update({name for names in listed for name in names})
        for at, (table, key) in enumerate(case.writes):
            if all(answer.items[at] == ours.items[at] for answer in answers.values()):
                table.put(key, ours.items[at])
            else:
                self.store(table, key, table.get(key))
        return ours

    def check_rejection(self, case: Case, name: str) -> Answer:
        """Only Quorate gets the request. Quorate must change nothing, and name the reason."""
        ours = ask(self.quorate, case, self.arn_prefixes["quorate"])
        expected = Answer(invalid.VALIDATION, {}, f"... {name} ...", items_before(case))
        if ours == expected and name in ours.message:
            self.verdicts[REJECTED] += 1
        else:
            self.report(case, {"quorate": ours, "expected": expected})
            for table, key in case.writes:
                self.store(table, key, table.get(key))
        return ours

    def store(self, table: Table, key: Json, item: Json | None) -> None:
        """Gives all three servers the same item."""
        for server in self.servers:
            if item is None:
                server.must("DeleteItem", {"TableName": table.name, "Key": key})
            else:
                server.must("PutItem", {"TableName": table.name, "Item": item})
        table.put(key, item)

    def report(self, case: Case, answers: dict[str, Answer]) -> None:
        self.verdicts[UNEXPLAINED] += 1
        lines: dict[str, object] = {"request": case.body, "facts": sorted(case.facts)}
        if case.fault:
            lines["fault"] = [case.fault, case.error]
        if case.writes:
            lines["before"] = items_before(case)
        lines |= {name: vars(answer) for name, answer in answers.items()}
        print(f"\nUNEXPLAINED: {case.operation}")
        for name, content in lines.items():
            print(f"  {name:9} {json.dumps(content, sort_keys=True)[:PRINTED_CHARS_MAX]}")

    def print_counts(self) -> None:
        kind = "plain" if self.plain else "conditional"
        print(f"\n{kind} tables: {self.verdicts.total()} requests")
        for verdict in (AGREED, ONE_AGREES, NONE_AGREES, REJECTED, UNEXPLAINED):
            print(f"{self.verdicts[verdict]:6}  {verdict}")
        print("  listed differences:")
        for name, count in sorted(self.differences.items()):
            print(f"{count:6}  {name}")


def items_before(case: Case) -> list[Json | None]:
    return [table.get(key) for table, key in case.writes]


def main() -> int:
    names = ("quorate", "moto", "dynalite")
    parser = argparse.ArgumentParser(description=__doc__)
    for name in names:
        parser.add_argument(f"--{name}", required=True, metavar="URL")
    parser.add_argument("--seed", type=int, default=1, metavar="N")
    parser.add_argument("--requests", type=int, default=300, metavar="N")
    options = parser.parse_args()
    servers = [Server(name, getattr(options, name)) for name in names]
    print(f"seed {options.seed}")
    runs = [Run(servers, kind) for kind in ("conditional", "plain")]
    rng = Random(options.seed)
    for run in runs:
        run.run(rng, options.requests)
    for run in runs:
        run.run_indexes(rng, options.requests)
    for run in runs:
        run.print_counts()
    return 1 if any(run.verdicts[UNEXPLAINED] for run in runs) else 0


if __name__ == "__main__":
    sys.exit(main())
