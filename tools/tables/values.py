"""Random keys, values and items. The choices are few, so that requests often hit equal values."""

import base64
from random import Random

from cases import Table
from client import Json

Path = tuple[str | int, ...]


def encode(*values: bytes) -> list[str]:
    return [base64.b64encode(value).decode() for value in values]


# Each list is in ascending order.
SCALARS = {
    "S": ["", "B", "a", "ab", "abc", "b", "b c", "é"],
    "N": ["-100", "-2.5", "-2", "0", "0.125", "1", "2", "3", "10", "12345678901234567890"],
    "B": encode(b"", b"\x00", b"a", b"ab", b"abc", b"\x80", b"\xff", b"\xff\x00"),
}
SETS = ["SS", "NS", "BS"]
TYPES = ["S", "N", "B", "BOOL", "NULL", "L", "M", *SETS]

# Attributes and their usual types. "name" is a reserved word.
ATTRIBUTES = {
    "n1": "N", "n2": "N", "s1": "S", "name": "S", "b1": "B", "yes": "BOOL", "a.b": "NULL",
    "l1": "L", "l2": "L", "m1": "M", "ss": "SS", "ns": "NS", "bs": "BS",
}
MEMBERS = ["n1", "name", "l1", "m1", "ss"]


def type_of(value: Json | None) -> str:
    """Returns "" for a missing value."""
    return next(iter(value)) if value else ""


def find(item: Json | None, path: Path) -> Json | None:
    value: Json | None = {"M": item or {}}
    for step in path:
        if value is None:
            break
        if isinstance(step, str):
            value = value.get("M", {}).get(step)
        else:
            elements = value.get("L", [])
            value = elements[step] if step < len(elements) else None
    return value


def value(rng: Random, kind: str = "", depth: int = 0) -> Json:
    kind = kind or rng.choice(TYPES if depth < 2 else ["S", "N"])
    if kind in SCALARS:
        return {kind: rng.choice(SCALARS[kind])}
    if kind in SETS:
        elements = [element for element in SCALARS[kind[0]] if element][:5]
        return {kind: sorted(rng.sample(elements, rng.randint(1, 3)))}
    if kind == "L":
        return {"L": [value(rng, "", depth + 1) for _ in range(rng.randint(0, 4))]}
    if kind == "M":
        names = rng.sample(MEMBERS, rng.randint(0, 4 if depth < 2 else 0))
        return {"M": {name: value_for(rng, name, depth + 1) for name in names}}
    return {kind: kind == "NULL" or rng.random() < 0.5}


def value_for(rng: Random, name: str | int, depth: int = 0) -> Json:
    """Mostly of the attribute's usual type."""
    return value(rng, ATTRIBUTES.get(str(name), "") if rng.random() < 0.9 else "", depth)


def key_values(kind: str) -> list[Json]:
    return [{kind: scalar} for scalar in SCALARS[kind] if scalar]


def key(rng: Random, table: Table) -> Json:
    choices = {name: key_values(kind) for name, kind in table.types.items()}
    if "sk" in choices:
        choices["pk"] = choices["pk"][1:3]
    return {name: rng.choice(values) for name, values in choices.items()}


def keys(rng: Random, table: Table, most: int) -> list[Json]:
    """Distinct keys."""
    drawn = [key(rng, table) for _ in range(rng.randint(1, most))]
    return [one for at, one in enumerate(drawn) if one not in drawn[:at]]


def item(rng: Random, its_key: Json) -> Json:
    return its_key | {name: value_for(rng, name) for name in ATTRIBUTES if rng.random() < 0.8}


def path(rng: Random, sample: Json | None, attribute: str = "") -> Path:
    """A path that mostly follows the shape of the sample."""
    steps: Path = (attribute or rng.choice([*ATTRIBUTES, "l1", "m1", "m1"]),)
    while True:
        kind = type_of(find(sample, steps))
        if rng.random() > (0.6 if kind in ("L", "M") else 0.03):
            return steps
        as_list = kind == "L" if rng.random() < 0.95 else kind != "L"
        steps += (rng.randint(0, 3) if as_list else rng.choice(MEMBERS),)


def disjoint_paths(rng: Random, sample: Json | None, most: int) -> list[Path]:
    """Paths that neither overlap nor treat one value as both map and list."""

    def compatible(a: Path, b: Path) -> bool:
        return next((type(x) is type(y) for x, y in zip(a, b, strict=False) if x != y), False)

    paths: list[Path] = []
    for _ in range(rng.randint(1, most)):
        sibling = paths and len(paths[-1]) > 1 and rng.random() < 0.7
        candidate = path(rng, sample, str(paths[-1][0]) if sibling else "")
        if all(compatible(candidate, other) for other in paths):
            paths.append(candidate)
    return paths
