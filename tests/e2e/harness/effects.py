"""What the kill-* scripts share: building a program, killing it, and checking its effects."""

import argparse
import csv
import os
import random
import signal
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Sequence
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parent.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
PERMITS = ROOT / "examples/data/permits.csv"

# The first field is the key.
Row = Sequence[Hashable]


def new_parser(usage: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=usage, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    return parser


def seeded(seed: int) -> random.Random:
    print(f"seed={seed}", flush=True)
    return random.Random(seed)


def build(example: str, features: str = "", debug: bool = False) -> str:
    """Returns the path of the binary."""
    command = ["cargo", "build", "--quiet", "--example", example, "--features", features]
    subprocess.run([*command, "--profile=dev" if debug else "--release"], cwd=ROOT, check=True)
    return str(TARGET / ("debug" if debug else "release") / "examples" / example)


def run_and_kill(command: list[str], mark: str | None, delay_s: float, echo: bool = False) -> int | None:
    """Kills the program `delay_s` after it prints `mark` to stderr, or after its start without a mark.

    Returns its exit code if it ended before that. With `echo`, the rest of its stderr is shown.
    """
    environment = {**os.environ, "PROCESSION_REPORT_COMMIT": "1"}
    child = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env=environment)
    marked = threading.Event()

    def listen() -> None:
        for line in child.stderr or ():
            if line.strip() == mark:
                marked.set()
            elif echo:
                sys.stderr.write(line)
        marked.set()

    listener = threading.Thread(target=listen)
    listener.start()
    if mark:
        marked.wait()
    try:
        child.wait(timeout=delay_s)
    except subprocess.TimeoutExpired:
        child.kill()
    listener.join()
    return None if child.wait() == -signal.SIGKILL else child.returncode


def run_to_end(command: list[str], prefix: str = "") -> bool:
    """Prints the program's last line, or all its output if it fails. Returns whether it succeeded."""
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    output = run.stdout + run.stderr if run.returncode else run.stdout.strip().rpartition("\n")[2]
    print(prefix + output, flush=True)
    return run.returncode == 0


def permit_events(data: Path) -> list[list[str]]:
    with data.open(encoding="utf-8-sig", newline="") as file:
        return [[row["case"], row["activity"], row["timestamp"]] for row in csv.DictReader(file)]


def whole_lines(out: Path) -> list[list[str]]:
    """The rows of a CSV file, without a last line that a kill has cut off."""
    text = out.read_bytes().decode()
    return list(csv.reader(text[: text.rfind("\n") + 1].splitlines(keepends=True)))


def check_permits(out: Path, data: Path) -> tuple[int, int]:
    """Counts the lost and the reordered events of an output file, in which lines may repeat exactly."""
    effects = [(case, *event) for case, _, *event in dict.fromkeys(map(tuple, whole_lines(out)))]
    lost, surplus, reordered = compare(permit_events(data), effects)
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


def variable(name: str) -> str:
    return os.environ.get(name) or fail(f"{name} is not set; see --help")


def fail(reason: str) -> NoReturn:
    sys.exit(f"scripts/{Path(sys.argv[0]).name}: {reason}")
