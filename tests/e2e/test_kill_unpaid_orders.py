"""Kills the unpaid_orders example with SIGKILL at random points of its progress, which is read from the database.

Orders expire after `timeout_s`, and the consumer stays `lag_s` behind, so a test takes over twice the lag.
"""

import random
import sqlite3
import time
from pathlib import Path

import pytest
from harness.effects import read_sqlite
from harness.processes import wait_until
from harness.run import Run

KILLS = 20
ORDERS = 300
# Each order is placed, two of three are paid, and at least those without a timely payment get a timer.
RECORDS = ORDERS + 4 * ORDERS // 3
# A record counts once when it becomes due, and once when the inbox marks it.
PROGRESS = """SELECT (SELECT seq FROM sqlite_sequence WHERE name = 'procession_outbox')
    + (SELECT count(*) FROM procession_inbox)"""


def progress(database: Path) -> int:
    try:
        return read_sqlite(database, PROGRESS)[0][0] or 0
    except sqlite3.OperationalError:
        return 0


@pytest.mark.parametrize(("timeout_s", "lag_s"), [pytest.param(3, 2, marks=pytest.mark.ci), (20, 10), (120, 600)])
def test_only_orders_without_a_timely_payment_are_cancelled_once(
    run: Run, rng: random.Random, kills: int, timeout_s: int, lag_s: int
) -> None:
    command = [run.example("unpaid_orders"), str(run.folder), str(timeout_s), str(lag_s)]
    database, deadline = run.folder / "shop.db", time.monotonic() + 2 * (timeout_s + lag_s) + 10 * kills + 120

    def kill_at(point: int) -> None:
        process = run.start(command)
        # Each run makes some progress, so that no kill is spent on a process that has only started.
        point = max(point, progress(database) + 1)
        left_s, poll_s = deadline - time.monotonic(), max(0.02, timeout_s / 500)
        wait_until(lambda: not process.is_running() or progress(database) >= point, f"progress {point}", left_s, poll_s)
        assert process.kill(), f"the example ended before the kill, at progress {progress(database)}"

    for point in sorted(rng.sample(range(1, 2 * RECORDS - 50), kills)):
        kill_at(point)
    run.start(command).ended(seconds=deadline - time.monotonic())
    orders = read_sqlite(database, "SELECT CAST(substr(id, 7) AS INT), paid, cancelled FROM orders")
    [(fired,)] = read_sqlite(database, "SELECT count(*) FROM procession_inbox WHERE substr(id, 1, 1) = x'74'")
    [(left,)] = read_sqlite(database, "SELECT count(*) FROM procession_timers")
    # The customers whose number is a multiple of 3 pay in time.
    wrong = [it for it in orders if it[1:] != ((0, 1) if it[0] % 3 else (1, 0))]
    skipped = fired - sum(it[2] for it in orders)
    print(f"kills={kills} orders={len(orders)} cancelled_after_firing={skipped} wrong={len(wrong)}")
    assert not wrong, "these orders are wrong (number, paid, cancelled)"
    assert not left, "timers are left"
    assert len(orders) == ORDERS
    assert skipped, "the run proves too little: no timer fired before its payment was read"
