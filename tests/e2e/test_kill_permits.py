#!/usr/bin/env python3
"""Kills the permits example with SIGKILL at random times, restarts it, and checks its output.

Without exact repeats, every case must have all its events in file order. A kill may repeat at most the events that
were running (the concurrency, times the events of a turn) and those that finished in one commit interval.

    scripts/kill-permits [--kills 10] [--seed N] [--data FILE.csv] [--binary FILE]
                         [--api handler|stream|batch] [--members N] [--runtime none|tokio|smol]
    scripts/kill-permits --all [--kills 3]      every API, 1 and 3 members, every runtime

Last line: kills=10 lost=0 reordered=0 max_repeats_per_kill=...   With --all: combos=18 failed=0
The exit code is 1 if a check fails.
"""

import argparse
import bisect
import itertools
import random
import sys
import tempfile
from pathlib import Path

from kills import PERMITS, build, check_permits, fail, new_parser, run_and_kill, run_to_end, seeded, whole_lines

BATCH = 8  # Events per turn with `--api batch`.
APIS, MEMBERS, RUNTIMES = ["handler", "stream", "batch"], [1, 3], ["none", "tokio", "smol"]


def main() -> None:
    args = arguments()
    chance = seeded(args.seed)
    args.binary = args.binary or build("permits")
    if not args.all:
        sys.exit(not kill(args, chance, args.api, args.members, args.runtime))
    results = []
    for api, members, runtime in itertools.product(APIS, MEMBERS, RUNTIMES):
        print(f"== --api {api} --members {members} --runtime {runtime}", flush=True)
        results.append(kill(args, chance, api, members, runtime))
    print(f"combos={len(results)} failed={results.count(False)}")
    sys.exit(not all(results))


def arguments() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("--binary", help="the built example (default: build it in release mode)")
    parser.add_argument("--all", action="store_true", help="every API, member count and runtime")
    parser.add_argument("--kills", type=int, help="default: 10, or 3 of each with --all")
    parser.add_argument("--api", default="handler", choices=APIS)
    parser.add_argument("--members", type=int, default=1)
    parser.add_argument("--runtime", default="none", choices=RUNTIMES)
    parser.add_argument("--data", type=Path, default=PERMITS)
    parser.add_argument("--work-ms", type=int, default=20)
    parser.add_argument("--concurrency", type=int, default=16, help="of all members together")
    parser.add_argument("--commit-ms", type=int, default=100)
    parser.add_argument("--after-s", type=float, default=0.5, help="the longest wait after the first commit")
    parser.add_argument("--slack-ms", type=int, default=50, help="the time allowed for a commit")
    args = parser.parse_args()
    args.kills = args.kills or (3 if args.all else 10)
    return args


def kill(args: argparse.Namespace, chance: random.Random, api: str, members: int, runtime: str) -> bool:
    """Kills one kind of run repeatedly. Returns whether every check passed."""
    width = args.concurrency // members
    with tempfile.TemporaryDirectory(prefix="kill-permits-") as folder:
        out = Path(folder, "out.csv")
        command = [args.binary, "--dir", f"{folder}/log", "--out", str(out), "--data", str(args.data)]
        command += ["--runtime", runtime, "--api", api, "--members", str(members)]
        command += ["--concurrency", str(width), "--commit-ms", str(args.commit_ms), "--work-ms"]
        marks = []
        for number in range(1, args.kills + 1):
            delay_s = chance.uniform(0, args.after_s)
            if (code := run_and_kill([*command, str(args.work_ms)], "first commit", delay_s, echo=True)) is not None:
                print(f"run {number} exited with code {code} before the kill; raise --work-ms or lower --kills")
                return False
            marks.append(len(whole_lines(out)))
            print(f"kill {number}: {marks[-1]} effects so far", flush=True)
        succeeded = run_to_end([*command, "1"])
        lost, reordered = check_permits(out, args.data)
        repeats = repeats_per_kill(whole_lines(out), marks)
    running = width * members * (BATCH if api == "batch" else 1)
    finished = int(width * members * (args.commit_ms + args.slack_ms) / args.work_ms)
    print(f"repeats per kill: {repeats}, at most {running + finished} allowed", end=" ")
    print(f"({running} running + {finished} finished in one commit interval)")
    print(f"kills={len(marks)} lost={lost} reordered={reordered} max_repeats_per_kill={max(repeats)}", flush=True)
    return succeeded and not lost and not reordered and max(repeats) <= running + finished


def repeats_per_kill(lines: list[list[str]], marks: list[int]) -> list[int]:
    """Charges a repeat to the kill that followed its previous execution, which may not be the latest kill."""
    last_run: dict[tuple[str, ...], int] = {}
    repeats = [0] * len(marks)
    for number, line in enumerate(map(tuple, lines)):
        run = bisect.bisect_right(marks, number)
        if last_run.get(line) == run:
            fail(f"line {number + 1} repeats an effect of the same run: {line}")
        if line in last_run:
            repeats[last_run[line]] += 1
        last_run[line] = run
    return repeats


if __name__ == "__main__":
    main()
