#!/usr/bin/env python3
"""Interrupts the outbox_inbox example, and checks that `effects` has each event once and in order per case.

    scripts/kill-outbox-inbox [--kills 20] [--seed N] [--binary FILE]          SQLite and the file log
    scripts/postgres run -- scripts/kafka run -- scripts/kill-outbox-inbox --database postgres --log kafka
    scripts/postgres run -- scripts/kill-outbox-inbox --database postgres --log direct

`--log postgres` relays the outbox to a log in the same database. `--log direct` sends to that log in
the source's transaction, without an outbox, and its inbox uses group commit.

The example gets SIGKILL at random points of its progress, which is read from the database. A server
that its script has started is also restarted once, and the example must continue by itself.

--freeze stops the example with SIGSTOP instead, lets a second process take over the relay and the
consumer, and resumes the first. `--database pgbouncer` needs `scripts/postgres run --pgbouncer`.

Last line: kills=20 restarts=2 freezes=0 events=8577 lost=0 duplicated=0 reordered=0
The exit code is 1 if a check fails.
"""

import argparse
import contextlib
import csv
import functools
import io
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from kills import PERMITS, ROOT, build, compare, fail, new_parser, permit_events, seeded, variable

STALL_SECONDS = 120

Rows = list[list[str]]


class Progress(NamedTuple):
    """The number of events that have passed each stage."""

    source: int
    relay: int
    inbox: int


class Database:
    """A new, empty database, which is read without the library."""

    def __init__(self, kind: str, folder: Path, name: str, cleanup: contextlib.ExitStack) -> None:
        self.file = folder / "app.db"
        self.url = ""
        self.arguments: list[str] = []
        self.session: subprocess.Popen[bytes] | None = None
        if kind != "sqlite":
            server = variable("PROCESSION_POSTGRES")
            entry = variable("PROCESSION_PGBOUNCER") if kind == "pgbouncer" else server
            psql(server, f"CREATE DATABASE {name}")
            cleanup.callback(psql, server, f"DROP DATABASE {name} WITH (FORCE)")
            cleanup.callback(self.close_session)
            self.url = f"{server.rpartition('/')[0]}/{name}"
            self.arguments = ["--database", f"{entry.rpartition('/')[0]}/{name}"]

    def query(self, sql: str) -> Rows:
        if self.url:
            return psql(self.url, sql)
        with contextlib.closing(sqlite3.connect(f"{self.file.as_uri()}?mode=ro", uri=True)) as connection:
            return [[str(value) for value in row] for row in connection.execute(sql)]

    def progress(self) -> Progress | None:
        """None while the tables are missing or the database is unavailable."""
        counts = ", ".join(f"(SELECT count(*) FROM {it})" for it in ("permit_events", "procession_outbox", "effects"))
        try:
            row = self.ask_session(f"SELECT {counts};") if self.url else self.query(f"SELECT {counts}")[0]
            stored, waiting, applied = map(int, row)
        except (sqlite3.OperationalError, BrokenPipeError, ValueError):
            self.close_session()
            time.sleep(0.1)
            return None
        return Progress(stored, stored - waiting, applied)

    def ask_session(self, sql: str) -> list[str]:
        """Reads one row through a lasting psql, because a connection per poll would slow the example down."""
        if not self.session:
            self.session = subprocess.Popen(
                psql_command(self.url), bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            )
        assert self.session.stdin and self.session.stdout
        self.session.stdin.write(f"{sql}\n".encode())
        return self.session.stdout.readline().decode().split(",")

    def close_session(self) -> None:
        if self.session:
            self.session.communicate()
        self.session = None


class Scenario:
    """Runs the example on one database and one log."""

    def __init__(self, args: argparse.Namespace, total: int, cleanup: contextlib.ExitStack) -> None:
        self.total, self.cleanup = total, cleanup
        self.chance = seeded(args.seed)
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kill-outbox-inbox-")))
        name = f"permits_{uuid.uuid4().hex[:12]}"
        self.database = Database(args.database, self.folder, name, cleanup)
        features = ["sqlite", *["postgres"] * (args.database != "sqlite"), *["kafka"] * (args.log == "kafka")]
        binary = args.binary or build("outbox_inbox", ",".join(features))
        self.command = [str(binary), "--data", str(args.data), *self.database.arguments]
        if args.log == "kafka":
            self.command += ["--log", f"kafka://{variable('PROCESSION_KAFKA')}/{name}"]
        elif args.log == "postgres":
            self.command += ["--log", f"{self.database.arguments[-1]}?log=permits"]
        elif args.log == "direct":
            self.command += ["--direct"]
        self.has_relay = args.log != "direct"
        self.last = Progress(0, 0, 0)

    def start(self, subfolder: str = "") -> subprocess.Popen[bytes]:
        child = subprocess.Popen([*self.command, "--dir", str(self.folder / subfolder)])
        self.cleanup.callback(child.wait)
        self.cleanup.callback(child.kill)
        return child

    def read(self) -> Progress:
        self.last = self.database.progress() or self.last
        return self.last

    def wait(self, child: subprocess.Popen[bytes], reached: Callable[[Progress], bool]) -> None:
        """Waits for a condition. Fails if the example exits or stalls first."""
        seen, deadline = self.last, time.monotonic() + STALL_SECONDS
        while not reached(now := self.read()):
            if child.poll() is not None and not reached(now):
                fail(f"the example exited with code {child.returncode} at {now}")
            if now != seen:
                seen, deadline = now, time.monotonic() + STALL_SECONDS
            elif time.monotonic() > deadline:
                fail(f"no progress for {STALL_SECONDS} s at {now}")
            time.sleep(0.03)

    def finish(self, child: subprocess.Popen[bytes]) -> bool:
        self.wait(child, lambda _: child.poll() is not None)
        return child.returncode == 0

    def all_moved(self, before: Progress, now: Progress) -> bool:
        return all(new > old or old >= self.total for old, new in zip(before, now, strict=True))

    def kill_once(self, kills_left: int, restarts: list[list[str]]) -> Progress:
        """Starts the example and kills it while it works. Returns the progress at its start."""
        before, child = self.read(), self.start()
        # The work is divided among the remaining kills. Within its share, a run lasts until every stage is active.
        share = (2 * self.total - before.source - before.inbox) / (kills_left + 3)
        least = max(1, self.chance.uniform(0.1, 1) * share)

        def due(now: Progress) -> bool:
            done = now.source - before.source + now.inbox - before.inbox
            return done >= 1.5 * share or (done >= least and self.all_moved(before, now))

        self.wait(child, due)
        for command in restarts:
            print(f"restarting {Path(command[0]).name} at {self.last}", flush=True)
            subprocess.run(command, check=True)
            self.wait(child, functools.partial(self.all_moved, self.read()))
        time.sleep(self.chance.uniform(0, 0.02))
        child.kill()
        if child.wait() != -signal.SIGKILL or self.read().inbox >= self.total:
            fail(f"the work ended before the kill, at {self.last}; use more --data or fewer --kills")
        return before

    def kill(self, kills: int, restarts: list[list[str]]) -> bool:
        active: Counter[str] = Counter()
        for done in range(kills):
            # Early, because the example keeps working while a server shuts down.
            due = [it for index, it in enumerate(restarts, 1) if done == kills * index // 5]
            before = self.kill_once(kills - done, due)
            active.update(name for name, old, new in zip(Progress._fields, before, self.last, strict=True) if new > old)
            print(f"kill {done + 1} at {self.last}", flush=True)
        print("killed runs in which a stage advanced:", *(f"{it}={active[it]}" for it in Progress._fields), flush=True)
        return self.finish(self.start())

    def freeze(self) -> bool:
        # A process that is stopped in its own source transaction keeps that row locked until the server ends the
        # session. The limit is well above the Kafka session, so the inbox must still fence its transactions itself.
        name = self.database.query("SELECT current_database()")[0][0]
        self.database.query(f"ALTER DATABASE {name} SET idle_in_transaction_session_timeout = '20s'")
        first, target = self.start("first"), self.chance.uniform(0.02, 0.2) * self.total
        self.wait(first, lambda now: now.inbox >= target)
        while True:
            first.send_signal(signal.SIGSTOP)
            time.sleep(0.1)
            frozen = self.read()
            if frozen.source > frozen.inbox and (frozen.source > frozen.relay or not self.has_relay):
                break
            if frozen.relay >= self.total:
                fail("the relay ended before the stop; use more --data")
            first.send_signal(signal.SIGCONT)
            time.sleep(self.chance.uniform(0, 0.05))
        print(f"stopped at {frozen}", flush=True)
        second = self.start("second")
        self.wait(second, lambda now: now.relay > frozen.relay and now.inbox > frozen.inbox)
        first.send_signal(signal.SIGCONT)
        print(f"resumed at {self.last}", flush=True)
        return all([self.finish(second), self.finish(first)])


def main() -> None:
    args = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    events = permit_events(args.data)
    kills, restarts = (0, []) if args.freeze else (args.kills, restart_commands(args))
    with contextlib.ExitStack() as cleanup:
        scenario = Scenario(args, len(events), cleanup)
        succeeded = scenario.freeze() if args.freeze else scenario.kill(kills, restarts)
        effects = scenario.database.query("SELECT case_id, activity, timestamp FROM effects ORDER BY id")
    lost, duplicated, reordered = compare(events, effects)
    print(
        f"kills={kills} restarts={len(restarts)} freezes={int(args.freeze)} events={len(events)}",
        f"lost={lost} duplicated={duplicated} reordered={reordered}",
    )
    if lost or duplicated or reordered or not succeeded:
        fail("the effects differ from the events" if succeeded else "the example failed")


def arguments() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("--binary", type=Path, help="the built example (default: build it in release mode)")
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--data", type=Path, default=PERMITS)
    parser.add_argument("--database", choices=["sqlite", "postgres", "pgbouncer"], default="sqlite")
    parser.add_argument("--log", choices=["file", "kafka", "postgres", "direct"], default="file")
    parser.add_argument("--freeze", action="store_true", help="use SIGSTOP and a second process instead of kills")
    args = parser.parse_args()
    if args.kills < 1:
        parser.error("--kills must be at least 1")
    if args.database == "sqlite" and args.log in ("postgres", "direct"):
        parser.error(f"--log {args.log} needs --database postgres or pgbouncer")
    if args.freeze and (args.database == "sqlite" or args.log == "file"):
        parser.error("--freeze needs PostgreSQL and no file log: a stopped process keeps its file locks")
    return args


def restart_commands(args: argparse.Namespace) -> list[list[str]]:
    """The commands that restart the servers in use, if their scripts have started them."""
    commands = []
    if args.database != "sqlite" and (state := os.environ.get("PROCESSION_POSTGRES_STATE")):
        commands.append([str(ROOT / "scripts/postgres"), "restart", "--crash", "--state", state])
    if args.log == "kafka" and (state := os.environ.get("PROCESSION_KAFKA_STATE")):
        commands.append([str(ROOT / "scripts/kafka"), "restart", "--state", state])
    return commands


def psql_command(url: str) -> list[str]:
    state = os.environ.get("PROCESSION_POSTGRES_STATE")
    return [f"{state}/bin/psql" if state else "psql", "-X", "-q", "-t", "--csv", "-v", "ON_ERROR_STOP=1", "-d", url]


def psql(url: str, sql: str) -> Rows:
    output = subprocess.check_output([*psql_command(url), "-c", sql])
    return list(csv.reader(io.StringIO(output.decode(), newline="")))


if __name__ == "__main__":
    main()
