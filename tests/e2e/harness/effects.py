"""Reads what a program has done, and compares that with the events that it was given."""

import csv
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from .tools import ROOT

PERMITS = ROOT / "examples/data/permits.csv"

# The first field is the key.
Row = Sequence[Hashable]


def permit_events() -> list[list[str]]:
    with PERMITS.open(encoding="utf-8-sig", newline="") as file:
        return [[row["case"], row["activity"], row["timestamp"]] for row in csv.DictReader(file)]


def whole_lines(out: Path) -> list[list[str]]:
    """The rows of a CSV file, without a last line that a kill has cut off."""
    text = out.read_bytes().decode()
    return list(csv.reader(text[: text.rfind("\n") + 1].splitlines(keepends=True)))


def check_permits(out: Path) -> tuple[int, int]:
    """Counts the lost and the reordered events of an output file, in which lines may repeat exactly."""
    effects = [(case, *event) for case, _, *event in dict.fromkeys(map(tuple, whole_lines(out)))]
    lost, surplus, reordered = compare(permit_events(), effects)
    return lost, surplus + reordered


def compare(events: Sequence[Row], effects: Sequence[Row]) -> tuple[int, int, int]:
    """Counts the missing events, the surplus effects, and the keys whose first effects are out of order."""
    wanted, found = Counter(map(tuple, events)), Counter(map(tuple, effects))
    expected, reordered = by_key(events), 0
    for key, rows in by_key(effects).items():
        # With a loss or a duplicate, only the order of first appearances can be judged.
        if Counter(rows) != Counter(expected[key]):
            rows = [row for row in dict.fromkeys(rows) if row in wanted]
            expected[key] = [row for row in dict.fromkeys(expected[key]) if row in found]
        reordered += rows != expected[key]
    return (wanted - found).total(), (found - wanted).total(), reordered


def by_key(rows: Iterable[Row]) -> defaultdict[Hashable, list[tuple[Hashable, ...]]]:
    keys: defaultdict[Hashable, list[tuple[Hashable, ...]]] = defaultdict(list)
    for row in rows:
        keys[row[0]].append(tuple(row))
    return keys


def read_sqlite(file: Path, sql: str) -> list[tuple[Any, ...]]:
    with closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", uri=True)) as connection:
        return connection.execute(sql).fetchall()
