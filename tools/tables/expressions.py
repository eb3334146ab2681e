"""Random expressions with valid syntax, whose operands may still not fit the item."""

import base64
from random import Random

import values
from client import Json
from values import SCALARS, SETS, TYPES, Path, find, type_of


class Expressions:
    """Builds the expressions of one request.

    `items` are the items that the expressions may run on. Paths and values mostly fit one item.
    """

    def __init__(self, rng: Random, items: list[Json | None]) -> None:
        self.rng = rng
        self.items = items or [None]
        self.sample = rng.choice(self.items)
        self.names: dict[str, str] = {}
        self.values: Json = {}
        self.facts: set[str] = set()
        self.targets: list[Path] = []
        self.needs_old_item = False

    def placeholders(self) -> Json:
        both = {"ExpressionAttributeNames": self.names, "ExpressionAttributeValues": self.values}
        return {name: entries for name, entries in both.items() if entries}

    def value(self, value: Json) -> str:
        placeholder = f":v{len(self.values)}"
        self.values[placeholder] = value
        return placeholder

    def path(self, path: Path) -> str:
        text = ""
        for step in path:
            if isinstance(step, int):
                text += f"[{step}]"
                continue
            if step in ("name", "a.b") or self.rng.random() < 0.2:
                self.names[f"#n{len(self.names)}"] = step
                step = f"#n{len(self.names) - 1}"
            text += f".{step}" if text else step
        return text

    def note(self, fact: str, holds: object = True) -> None:
        if holds:
            self.facts.add(fact)

    def types(self, path: Path) -> set[str]:
        """The types at this path in all items. "" stands for a missing value."""
        return {type_of(find(item, path)) for item in self.items}

    def projection(self) -> str:
        paths = values.disjoint_paths(self.rng, self.sample, 4)
        for path in paths:
            self.note("projection of a list element", int in map(type, path))
            parents = [self.types(path[:at]) for at in range(1, len(path))]
            self.note("projection through a scalar", any(types - {"", "M"} for types in parents))
        return ", ".join(map(self.path, paths))

    def condition(self, depth: int = 0) -> str:
        self.needs_old_item = True
        if depth == 2 or self.rng.random() < 0.65:
            return self.rng.choice(["", "", "", "NOT "]) + self.predicate()
        operator = self.rng.choice(["AND", "OR", "and", "or"])
        text = f"{self.condition(depth + 1)} {operator} {self.condition(depth + 1)}"
        return self.rng.choice(["{}", "({})", "NOT ({})"]).format(text)

    def predicate(self) -> str:
        path = values.path(self.rng, self.sample)
        forms = [self.equality, self.order, self.contains] * 2
        forms += [self.between, self.two_paths, self.exists, self.has_type, self.prefix, self.size]
        return self.rng.choice(forms)(path)

    def similar(self, path: Path, allowed: list[str]) -> Json:
        """Mostly the sample's value at this path, or another value of its type."""
        found = find(self.sample, path)
        if found and type_of(found) in allowed and self.rng.random() < 0.9:
            return self.rng.choice([found, values.value(self.rng, type_of(found))])
        return values.value(self.rng, self.rng.choice(allowed))

    def note_pairs(self, path: Path, operand: Json | None) -> None:
        """Notes the pairs of types that an oracle compares wrongly."""
        for kind in self.types(path):
            pair = {kind, type_of(operand)}
            self.note("confusable types", pair in ({"NULL", ""}, {"BOOL", "N"}))
            self.note("two documents", pair in ({"L"}, {"M"}))

    def note_empty(self, path: Path) -> None:
        empty = [{"S": ""}, {"B": ""}, {"BOOL": False}]
        self.note("empty or false", any(find(item, path) in empty for item in self.items))

    def equality(self, path: Path) -> str:
        operator = self.rng.choice(["=", "<>", "IN"])
        count = self.rng.randint(1, 3) if operator == "IN" else 1
        operands = [self.similar(path, TYPES) for _ in range(count)]
        for operand in operands:
            self.note_pairs(path, operand)
        right = ", ".join(map(self.value, operands))
        if operator == "IN":
            self.note_empty(path)
            right = f"({right})"
        return f"{self.path(path)} {operator} {right}"

    def ordered(self, path: Path) -> Json:
        operand = self.similar(path, list(SCALARS))
        self.note_pairs(path, operand)
        self.note("order across types", self.types(path) - {type_of(operand), ""})
        return operand

    def order(self, path: Path) -> str:
        sides = [self.path(path), self.value(self.ordered(path))]
        self.rng.shuffle(sides)
        return f" {self.rng.choice(['<', '<=', '>', '>='])} ".join(sides)

    def between(self, path: Path) -> str:
        kind = type_of(self.ordered(path))
        self.note_empty(path)
        low, high = sorted(self.rng.choices(SCALARS[kind], k=2), key=SCALARS[kind].index)
        return f"{self.path(path)} BETWEEN {self.value({kind: low})} AND {self.value({kind: high})}"

    def two_paths(self, path: Path) -> str:
        other = ("n1",) if path == ("n2",) else ("n2",)
        for item in self.items:
            self.note("two missing values", not find(item, path) and not find(item, other))
            self.note_pairs(path, find(item, other))
        return f"{self.path(path)} {self.rng.choice(['=', '<>'])} {self.path(other)}"

    def exists(self, path: Path) -> str:
        return f"{self.rng.choice(['attribute_exists', 'attribute_not_exists'])}({self.path(path)})"

    def has_type(self, path: Path) -> str:
        self.note_empty(path)
        name = self.value({"S": type_of(self.similar(path, TYPES))})
        return f"attribute_type({self.path(path)}, {name})"

    def note_search(self, path: Path, part: Json) -> None:
        if "B" in part:
            self.note("search in a binary", "B" in self.types(path))
            self.note("search for bytes above 127", not base64.b64decode(part["B"]).isascii())

    def prefix(self, path: Path) -> str:
        prefix = self.similar(path, ["S", "B"])
        self.note_search(path, prefix)
        return f"begins_with({self.path(path)}, {self.value(prefix)})"

    def contains(self, path: Path) -> str:
        found = find(self.sample, path) or {}
        kind = type_of(found)
        if found.get("L"):
            part = self.rng.choice(found["L"])
        else:
            part = values.value(self.rng, kind[0] if kind in [*SCALARS, *SETS] else "S")
        self.note_search(path, part)
        if "L" in self.types(path):
            self.note("two documents", type_of(part) not in SCALARS)
            self.note("empty or false", "" in part.values())
        return f"contains({self.path(path)}, {self.value(part)})"

    def size(self, path: Path) -> str:
        self.note_empty(path)
        self.note("no size", self.types(path) & {"", "N", "BOOL", "NULL"})
        size = self.value({"N": str(self.rng.randint(0, 3))})
        return f"size({self.path(path)}) {self.rng.choice(['=', '<>', '<', '>='])} {size}"

    def update(self, blind: bool) -> str:
        """If `blind` is true, the update does not need the old item."""
        rng = self.rng
        paths = values.disjoint_paths(rng, self.sample, 3)
        if blind:
            paths = list(dict.fromkeys(path[:1] for path in paths))
        self.targets = paths
        clauses: dict[str, list[str]] = {}
        for path in paths:
            keyword, action = self.action(path, blind)
            clauses.setdefault(keyword, []).append(action)
            if len(path) > 1:
                self.needs_old_item = True
                parent = "L" if isinstance(path[-1], int) else "M"
                self.note("update without a parent", self.types(path[:-1]) != {parent})
        self.note("several actions in one list", share_a_list(paths))
        stores = "SET" in clauses or "ADD" in clauses
        self.note("only removals from a missing item", self.sample is None and not stores)
        return " ".join(f"{keyword} {', '.join(actions)}" for keyword, actions in clauses.items())

    def action(self, path: Path, blind: bool) -> tuple[str, str]:
        rng = self.rng
        target = self.path(path)
        found = type_of(find(self.sample, path))
        kind = found if found and rng.random() < 0.9 else type_of(values.value_for(rng, path[-1]))
        if rng.random() < 0.2:
            return "REMOVE", target
        if (kind in SETS or (kind == "N" and not blind)) and rng.random() < 0.7:
            keyword = "ADD" if kind == "N" else rng.choice(["ADD", "DELETE"])
            self.needs_old_item |= kind == "N"
            self.note("ADD or DELETE across types", found not in ("", kind))
            return keyword, f"{target} {self.value(values.value(rng, kind))}"
        if blind or rng.random() < 0.3:
            return "SET", f"{target} = {self.value(values.value(rng, kind))}"
        self.needs_old_item = True
        if kind not in ("N", "L"):
            return "SET", f"{target} = {self.operand(path, kind, literal=False)}"
        a, b = self.operand(path, kind), self.operand(path, kind)
        if kind == "L":
            return "SET", f"{target} = list_append({a}, {b})"
        return "SET", f"{target} = {a} {rng.choice('+-')} {b}"

    def operand(self, target: Path, kind: str, literal: bool = True) -> str:
        rng = self.rng
        if literal and rng.random() < 0.4:
            return self.value(values.value(rng, kind))
        usual = [(name,) for name, its in values.ATTRIBUTES.items() if its == kind]
        if not literal:
            # dynalite's process ends when an update copies a map into itself.
            usual = [path for path in usual if all(t[:-1][:1] != path for t in self.targets)]
        path = rng.choice([target, *usual])
        changes = path != target and any(other[0] == path[0] for other in self.targets)
        self.note("copy of an attribute that changes", changes and kind != "N")
        self.note("operand of another type", self.types(path) - {"", kind})
        if rng.random() < 0.4:
            return f"if_not_exists({self.path(path)}, {self.value(values.value(rng, kind))})"
        self.note("missing operand", "" in self.types(path))
        return self.path(path)


def share_a_list(paths: list[Path]) -> bool:
    lists = [path[:at] for path in paths for at, step in enumerate(path) if isinstance(step, int)]
    return len(set(lists)) < len(lists)
