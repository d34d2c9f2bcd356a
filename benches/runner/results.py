"""The stored figures: one CSV line per run of a contender."""

import csv
import os
import statistics
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from .cases import CASES, HEADINGS
from .paths import ROOT

LABELS = ["case", "contender", "run", "date", "commit", "cores", "problem"]
# The run was stopped before its end, so its figures are lower bounds.
CAPPED = "capped"


class BenchmarkError(Exception):
    """A failure whose message is meant for the user."""


@dataclass(frozen=True)
class Origin:
    date: str
    commit: str
    cores: int

    @staticmethod
    def current() -> Origin:
        commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, text=True)
        return Origin(time.strftime("%Y-%m-%d"), commit.strip(), len(os.sched_getaffinity(0)))

    def __str__(self) -> str:
        return f"on {self.date} at commit {self.commit} with {self.cores} cores"


@dataclass(frozen=True)
class Sample:
    case: str
    contender: str
    run: int
    origin: Origin
    figures: dict[str, float]
    # Empty, "failed", "out of order", "disturbed" or `CAPPED`.
    problem: str = ""


@dataclass(frozen=True)
class Spread:
    median: float
    low: float
    high: float

    @staticmethod
    def of(values: list[float]) -> Spread | None:
        return Spread(statistics.median(values), min(values), max(values)) if values else None


def read(path: Path) -> list[Sample]:
    if not path.exists():
        return []
    rows = csv.DictReader(path.read_text(encoding="utf-8").splitlines())
    try:
        return [
            Sample(
                row["case"],
                row["contender"],
                int(row["run"]),
                Origin(row["date"], row["commit"], int(row["cores"])),
                {key: float(row[key]) for key in HEADINGS if row.get(key)},
                row["problem"],
            )
            for row in rows
        ]
    except (KeyError, TypeError, ValueError) as error:
        raise BenchmarkError(f"cannot read line {rows.line_num} of {path}: {error!r}; fix or delete the file") from error


def write(path: Path, samples: list[Sample]) -> None:
    """Sorts by case, so that measuring one case changes only its lines."""
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow([*LABELS, *HEADINGS])
        for s in (s for case in CASES for s in samples if s.case == case.name):
            figures = [f"{s.figures[key]:.10g}" if key in s.figures else "" for key in HEADINGS]
            origin = [s.origin.date, s.origin.commit, s.origin.cores]
            writer.writerow([s.case, s.contender, s.run, *origin, s.problem, *figures])
