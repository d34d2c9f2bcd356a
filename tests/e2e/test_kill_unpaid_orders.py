#!/usr/bin/env python3
"""Kills the unpaid_orders example, and checks that exactly the orders without a timely payment are cancelled, once.

    scripts/kill-unpaid-orders [--kills 20] [--timeout 120] [--lag 600] [--seed N] [--binary FILE]

Orders expire after --timeout seconds, and the consumer stays --lag seconds behind, so a run takes over twice the lag.
The example gets SIGKILL at random points of its progress, which is read from the database.

Last line: kills=20 orders=300 cancelled_after_firing=100 wrong=0
The exit code is 1 if a check fails.
"""

import contextlib
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from kills import build, fail, new_parser, seeded

ORDERS = 300
# Each order is placed, two of three are paid, and at least those without a timely payment get a timer.
RECORDS = ORDERS + 4 * ORDERS // 3
# A record counts once when it becomes due, and once when the inbox marks it.
PROGRESS = """SELECT (SELECT seq FROM sqlite_sequence WHERE name = 'procession_outbox')
    + (SELECT count(*) FROM procession_inbox)"""


def query(folder: Path, sql: str) -> list[tuple[int, ...]]:
    with contextlib.closing(sqlite3.connect(f"{(folder / 'shop.db').as_uri()}?mode=ro", uri=True)) as connection:
        return list(connection.execute(sql))


def progress(folder: Path) -> int:
    try:
        return query(folder, PROGRESS)[0][0] or 0
    except sqlite3.OperationalError:
        return 0


def run_until(command: list[str], folder: Path, point: int, deadline: float, poll_s: float) -> bool:
    """Kills the example when it reaches `point`. Returns False if it has ended by itself."""
    with subprocess.Popen(command) as child:
        # Each run makes some progress, so that no kill is spent on a process that has only started.
        point = max(point, progress(folder) + 1)
        while child.poll() is None and progress(folder) < point and time.monotonic() < deadline:
            time.sleep(poll_s)
        status = child.poll()
        child.kill()
    if status or time.monotonic() >= deadline:
        fail(f"the example has stalled or failed: status {status}, progress {progress(folder)}")
    return status is None


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--timeout", type=int, default=120)
    parser.add_argument("--lag", type=int, default=600)
    parser.add_argument("--binary")
    args = parser.parse_args()
    chance, binary = seeded(args.seed), args.binary or build("unpaid_orders", "sqlite", debug=True)
    deadline = time.monotonic() + 2 * (args.timeout + args.lag) + 10 * args.kills + 120
    poll_s = max(0.02, args.timeout / 500)
    with tempfile.TemporaryDirectory(prefix="kill-unpaid-orders-") as name:
        folder, command = Path(name), [binary, name, str(args.timeout), str(args.lag)]
        points = sorted(chance.sample(range(1, 2 * RECORDS - 50), args.kills))
        kills = sum(run_until(command, folder, point, deadline, poll_s) for point in points)
        run_until(command, folder, sys.maxsize, deadline, poll_s)
        orders = query(folder, "SELECT CAST(substr(id, 7) AS INT), paid, cancelled FROM orders")
        [(fired,)] = query(folder, "SELECT count(*) FROM procession_inbox WHERE substr(id, 1, 1) = x'74'")
        [(left,)] = query(folder, "SELECT count(*) FROM procession_timers")
    # The customers whose number is a multiple of 3 pay in time.
    wrong = [it for it in orders if it[1:] != ((0, 1) if it[0] % 3 else (1, 0))]
    skipped = fired - sum(it[2] for it in orders)
    print(f"kills={kills} orders={len(orders)} cancelled_after_firing={skipped} wrong={len(wrong)}")
    if wrong or left or len(orders) != ORDERS:
        fail(f"{left} timers are left, and these orders are wrong (number, paid, cancelled): {wrong}")
    if kills < args.kills or not skipped:
        fail("the run proves too little: it ended before the last kill, or no timer fired before its payment was read")
    return 0


if __name__ == "__main__":
    sys.exit(main())
