"""Interrupts the outbox_inbox example, and checks that `effects` has each event once and in order per case.

With the log `postgres`, the outbox is relayed to a log in the same database. `direct` sends to that log in the source's
transaction, without an outbox, and its inbox uses group commit.
"""

import csv
import functools
import random
import signal
import sqlite3
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

import pytest
from harness.effects import PERMITS, compare, permit_events, read_sqlite
from harness.processes import Process
from harness.run import Run
from harness.servers import unique

STALL_SECONDS = 120

Rows = list[list[str]]


@pytest.mark.parametrize(
    ("database", "log", "default_kills"),
    [
        pytest.param("sqlite", "file", 20, marks=pytest.mark.ci),
        pytest.param("postgres", "direct", 20, marks=pytest.mark.ci),
        pytest.param("postgres", "kafka", 20, marks=pytest.mark.ci),
        ("postgres", "postgres", 5),
        ("pgbouncer", "direct", 5),
        ("pgbouncer", "kafka", 5),
    ],
)
def test_each_event_applies_once_across_kills(
    run: Run, rng: random.Random, pytestconfig: pytest.Config, database: str, log: str, default_kills: int
) -> None:
    """SIGKILL comes at random points of the progress. Each server restarts once, which the example must survive."""
    scenario = Scenario(run, rng, database, log)
    restarts = []
    if database != "sqlite" and run.postgres.is_controlled():
        restarts.append(lambda: run.postgres.control("restart", "--crash"))
    if log == "kafka" and run.kafka.is_controlled():
        restarts.append(lambda: run.kafka.control("restart"))
    scenario.kill(pytestconfig.option.kills or default_kills, restarts)
    scenario.check_effects()


# A stopped process keeps its file locks, so this needs servers.
@pytest.mark.parametrize("log", ["kafka", "direct"])
def test_each_event_applies_once_across_a_freeze(run: Run, rng: random.Random, log: str) -> None:
    """After SIGSTOP, a second process takes over the relay and the consumer. Then the first resumes."""
    scenario = Scenario(run, rng, "postgres", log)
    scenario.freeze()
    scenario.check_effects()


class Progress(NamedTuple):
    """The number of events that have passed each stage."""

    source: int
    relay: int
    inbox: int


class Database:
    """A new, empty database, which is read without the library."""

    def __init__(self, run: Run, kind: str, name: str) -> None:
        self.run, self.file = run, run.folder / "app.db"
        self.url = ""
        self.arguments: list[str] = []
        self.session: subprocess.Popen[bytes] | None = None
        if kind == "pgbouncer":
            run.postgres = run.private_postgres("--pgbouncer")
        if kind != "sqlite":
            self.url = run.postgres.new_database(name)
            run.stack.callback(run.postgres.psql, f"DROP DATABASE {name} WITH (FORCE)")
            run.stack.callback(self.close_session)
            self.arguments = ["--database", run.postgres.database(name, through_pgbouncer=kind == "pgbouncer")]

    def query(self, sql: str) -> Rows:
        if self.url:
            return list(csv.reader(self.run.postgres.psql(sql, url=self.url, options=["--csv"])))
        return [[str(value) for value in row] for row in read_sqlite(self.file, sql)]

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
            command = self.run.postgres.psql_command(self.url)
            self.session = subprocess.Popen(
                command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            )
        assert self.session.stdin and self.session.stdout
        self.session.stdin.write(f"{sql}\n".encode())
        return self.session.stdout.readline().decode().split("|")

    def close_session(self) -> None:
        if self.session:
            self.session.communicate()
        self.session = None


class Scenario:
    """Runs the example on one database and one log."""

    def __init__(self, run: Run, rng: random.Random, database: str, log: str) -> None:
        self.run, self.rng, self.total = run, rng, len(permit_events())
        name = unique("permits_")
        self.database = Database(run, database, name)
        self.command = [run.example("outbox_inbox"), "--data", str(PERMITS), *self.database.arguments]
        if log == "kafka":
            self.command += ["--log", run.kafka.log(name)]
        elif log == "postgres":
            self.command += ["--log", f"{self.database.arguments[-1]}?log=permits"]
        elif log == "direct":
            self.command += ["--direct"]
        self.has_relay = log != "direct"
        self.last = Progress(0, 0, 0)

    def start(self, subfolder: str = "") -> Process:
        return self.run.start([*self.command, "--dir", str(self.run.folder / subfolder)])

    def read(self) -> Progress:
        self.last = self.database.progress() or self.last
        return self.last

    def wait(self, child: Process, reached: Callable[[Progress], bool]) -> None:
        """Waits for a condition. Fails if the example exits or stalls first."""
        seen, deadline = self.last, time.monotonic() + STALL_SECONDS
        while not reached(now := self.read()):
            assert child.is_running() or reached(now), f"the example exited at {now}"
            if now != seen:
                seen, deadline = now, time.monotonic() + STALL_SECONDS
            assert time.monotonic() <= deadline, f"no progress for {STALL_SECONDS} s at {now}"
            time.sleep(0.03)

    def finish(self, child: Process) -> None:
        self.wait(child, lambda _: not child.is_running())
        child.ended()

    def all_moved(self, before: Progress, now: Progress) -> bool:
        return all(new > old or old >= self.total for old, new in zip(before, now, strict=True))

    def kill_once(self, kills_left: int, restarts: list[Callable[[], None]]) -> Progress:
        """Starts the example and kills it while it works. Returns the progress at its start."""
        before, child = self.read(), self.start()
        # The work is divided among the remaining kills. Within its share, a run lasts until every stage is active.
        share = (2 * self.total - before.source - before.inbox) / (kills_left + 3)
        least = max(1, self.rng.uniform(0.1, 1) * share)

        def due(now: Progress) -> bool:
            done = now.source - before.source + now.inbox - before.inbox
            return done >= 1.5 * share or (done >= least and self.all_moved(before, now))

        self.wait(child, due)
        for restart in restarts:
            print(f"restarting a server at {self.last}")
            restart()
            self.wait(child, functools.partial(self.all_moved, self.read()))
        time.sleep(self.rng.uniform(0, 0.02))
        assert child.kill() and self.read().inbox < self.total, (
            f"the work ended before the kill, at {self.last}; lower --kills"
        )
        return before

    def kill(self, kills: int, restarts: list[Callable[[], None]]) -> None:
        active: Counter[str] = Counter()
        for done in range(kills):
            # Early, because the example keeps working while a server shuts down.
            due = [it for index, it in enumerate(restarts, 1) if done == kills * index // 5]
            before = self.kill_once(kills - done, due)
            active.update(name for name, old, new in zip(Progress._fields, before, self.last, strict=True) if new > old)
            print(f"kill {done + 1} at {self.last}")
        print("killed runs in which a stage advanced:", *(f"{it}={active[it]}" for it in Progress._fields))
        self.finish(self.start())

    def freeze(self) -> None:
        # A process that is stopped in its own source transaction keeps that row locked until the server ends the
        # session. The limit is well above the Kafka session, so the inbox must still fence its transactions itself.
        name = self.database.query("SELECT current_database()")[0][0]
        self.database.query(f"ALTER DATABASE {name} SET idle_in_transaction_session_timeout = '20s'")
        first, target = self.start("first"), self.rng.uniform(0.02, 0.2) * self.total
        self.wait(first, lambda now: now.inbox >= target)
        while True:
            first.send_signal(signal.SIGSTOP)
            time.sleep(0.1)
            frozen = self.read()
            if frozen.source > frozen.inbox and (frozen.source > frozen.relay or not self.has_relay):
                break
            assert frozen.relay < self.total, "the relay ended before the stop"
            first.send_signal(signal.SIGCONT)
            time.sleep(self.rng.uniform(0, 0.05))
        print(f"stopped at {frozen}")
        second = self.start("second")
        self.wait(second, lambda now: now.relay > frozen.relay and now.inbox > frozen.inbox)
        first.send_signal(signal.SIGCONT)
        print(f"resumed at {self.last}")
        self.finish(second)
        self.finish(first)

    def check_effects(self) -> None:
        effects = self.database.query("SELECT case_id, activity, timestamp FROM effects ORDER BY id")
        lost, duplicated, reordered = compare(permit_events(), effects)
        print(f"events={self.total} lost={lost} duplicated={duplicated} reordered={reordered}")
        assert (lost, duplicated, reordered) == (0, 0, 0)
