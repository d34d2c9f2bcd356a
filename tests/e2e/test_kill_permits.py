"""Kills the permits example with SIGKILL at random times, restarts it, and checks its output.

Without exact repeats, every case must have all its events in file order. A kill may repeat at most the events that
were running (the concurrency, times the events of a turn) and those that finished in one commit interval.
"""

import bisect
import itertools
import random

import pytest
from harness.effects import PERMITS, check_permits, whole_lines
from harness.run import Run

BATCH = 8  # Events per turn with `--api batch`.
KILLS = 2
CONCURRENCY = 16  # Of all members together.
WORK_MS, COMMIT_MS = 20, 100
SLACK_MS = 50  # The time allowed for a commit.
CASES = [
    pytest.param(*case, marks=[pytest.mark.ci] if case == ("handler", 1, "none") else [])
    for case in itertools.product(["handler", "stream", "batch"], [1, 3], ["none", "tokio", "smol"])
]


@pytest.mark.parametrize(("api", "members", "runtime"), CASES)
def test_a_kill_loses_nothing_and_repeats_little(
    run: Run, rng: random.Random, kills: int, api: str, members: int, runtime: str
) -> None:
    width, out = CONCURRENCY // members, run.folder / "out.csv"
    command = [run.example("permits"), "--dir", f"{run.folder}/log", "--out", str(out), "--data", str(PERMITS)]
    command += ["--runtime", runtime, "--api", api, "--members", str(members)]
    command += ["--concurrency", str(width), "--commit-ms", str(COMMIT_MS), "--work-ms"]
    marks = []
    for _ in range(kills):
        process = run.start([*command, str(WORK_MS)], PROCESSION_REPORT_COMMIT="1")
        assert process.kill_after(rng.uniform(0, 0.5), "first commit"), "it ended before the kill; lower --kills"
        marks.append(len(whole_lines(out)))
    print(run.start([*command, "1"]).ended(seconds=None).lines()[-1])
    lost, reordered = check_permits(out)
    repeats = repeats_per_kill(whole_lines(out), marks)
    running = width * members * (BATCH if api == "batch" else 1)
    finished = int(width * members * (COMMIT_MS + SLACK_MS) / WORK_MS)
    print(f"kills={kills} lost={lost} reordered={reordered} repeats={repeats} allowed_per_kill={running + finished}")
    assert (lost, reordered) == (0, 0)
    assert max(repeats) <= running + finished


def repeats_per_kill(lines: list[list[str]], marks: list[int]) -> list[int]:
    """Charges a repeat to the kill that followed its previous execution, which may not be the latest kill."""
    last_run: dict[tuple[str, ...], int] = {}
    repeats = [0] * len(marks)
    for number, line in enumerate(map(tuple, lines)):
        run = bisect.bisect_right(marks, number)
        assert last_run.get(line) != run, f"line {number + 1} repeats an effect of the same run: {line}"
        if line in last_run:
            repeats[last_run[line]] += 1
        last_run[line] = run
    return repeats
