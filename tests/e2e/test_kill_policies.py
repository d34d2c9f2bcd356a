"""Kills the examples about failing records with SIGKILL at random times, restarts them, and checks the results."""

import random

import pytest
from harness.effects import PERMITS, check_permits
from harness.run import Run

KILLS = 2
POLICIES = ["skip", "block", "dead-letter", "cascade", "park"]
ORDERED_AFTER_REDRIVE = ["block", "cascade", "park"]


@pytest.mark.parametrize("policy", POLICIES)
def test_a_policy_survives_kills(run: Run, rng: random.Random, kills: int, policy: str) -> None:
    """`poison` is killed while events fail, and again during the redrive. It also checks its own result."""
    out = run.folder / "out.csv"
    command = [run.example("poison"), "--dir", f"{run.folder}/state", "--policy", policy]
    command += ["--out", str(out), "--data", str(PERMITS), "--measure", "0"]
    killed = kill_and_finish(run, rng, kills, [*command, "--work-ms", "4"])
    # A redrive has fewer events, so each takes longer to leave time for a kill.
    killed += kill_and_finish(run, rng, kills, [*command, "--work-ms", "30", "--redrive"])
    assert killed, "every kill came too late"
    if policy in ORDERED_AFTER_REDRIVE:
        assert check_permits(out) == (0, 0), "events are lost or reordered"


def test_the_order_state_machine_survives_kills(run: Run, rng: random.Random, kills: int) -> None:
    """The example checks that its database has every effect once and in order."""
    command = [run.example("order_state_machine"), "--dir", f"{run.folder}/state", "--orders", str(150 * kills)]
    assert kill_and_finish(run, rng, kills, command), "every kill came too late"


def kill_and_finish(run: Run, rng: random.Random, kills: int, command: list[str]) -> int:
    """Returns the number of kills that came before the program's end."""
    killed = 0
    for _ in range(kills):
        # One kill in four may come while the program opens and fills its logs.
        mark = "first event" if rng.random() < 0.75 else None
        killed += run.start(command, PROCESSION_REPORT_COMMIT="1").kill_after(rng.uniform(0, 0.25), mark)
    print(f"killed {killed} times;", run.start(command).ended(seconds=None).lines()[-1])
    return killed
