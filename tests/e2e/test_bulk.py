"""Passes the permit events, of which 1 % are bad, through `Bulk` and `consume --http-batch`, in three forms.

rust      `Bulk` inserts into PostgreSQL, where a bad row fails its statement
statuses  the Express receiver of docs/http.md, which has a status for each record
halves    the same, but a bad record fails its whole request

No event may be lost or reordered, and exactly the bad keys are parked.
"""

import csv
import json
import random
import signal
import time

import pytest
from harness.effects import compare, permit_events
from harness.guides import HTTP_GUIDE
from harness.processes import Process, wait_until
from harness.run import BACKENDS, Run
from harness.servers import unique

pytestmark = [
    pytest.mark.parametrize("form", ["rust", "statuses", "halves"]),
    pytest.mark.parametrize("backend", BACKENDS),
]

KILLS = 3
# Between an effect and its answer, so that kills and rebalances meet running calls.
DELAY_MS = {"rust": 100, "statuses": 250, "halves": 100}
TABLE = "CREATE TABLE IF NOT EXISTS bulk_effects (n BIGSERIAL, run TEXT, data JSONB CHECK (data->>'step' <> ''))"
COLUMNS = ("case", "step", "number")

Event = tuple[str, ...]


def test_a_rebalance_and_clean_shutdowns_repeat_nothing(run: Run, rng: random.Random, backend: str, form: str) -> None:
    check = Check(run, backend, form, rng)
    check.disturb(0, rng)
    check.judge(0)


def test_kills_lose_and_reorder_nothing(run: Run, rng: random.Random, kills: int, backend: str, form: str) -> None:
    check = Check(run, backend, form, rng)
    check.disturb(kills, rng)
    check.judge(kills)


class Check:
    def __init__(self, run: Run, backend: str, form: str, rng: random.Random) -> None:
        self.run, self.form, self.name = run, form, unique("bulk-")
        self.log = run.new_log(backend, "-parked")
        self.parked = f"{self.log}-parked"
        rows = permit_events()
        bad = set(rng.sample(range(len(rows)), len(rows) // 100))
        self.events = [(case, "" if n in bad else step, str(n)) for n, (case, step, _) in enumerate(rows)]
        self.good, self.bad_keys = list[Event](), set[str]()
        for event in self.events:
            if not event[1]:
                self.bad_keys.add(event[0])
            if event[0] not in self.bad_keys:
                self.good.append(event)
        with (run.folder / "events.csv").open("w", newline="") as file:
            csv.writer(file).writerows([COLUMNS, *self.events])
        run.cli("send", self.log, "--file", "events.csv", "--key", "case")
        self.receiver = None if form == "rust" else run.node_receiver("batches.mjs", receiver_source(form))
        if not self.receiver:
            run.postgres.psql(TABLE)

    def member(self, *options: str) -> Process:
        if not self.receiver:
            arguments = [self.log, self.parked, self.name, self.run.postgres.url, str(DELAY_MS[self.form])]
            return self.run.start([self.run.example("bulk_permits"), *arguments, *options])
        batches = ["--http-batch=50", "--concurrency=100", "--park", self.parked, "--log-format=json"]
        session = ["-X", "session.timeout.ms=4000", "-X", "heartbeat.interval.ms=500"]
        return self.run.consumer(self.log, self.name, *batches, *session, *options)

    def effects(self) -> list[Event]:
        query = f"SELECT data FROM bulk_effects WHERE run = '{self.name}' ORDER BY n"
        lines = self.receiver.lines() if self.receiver else self.run.postgres.psql(query)
        rows = (json.loads(line[line.index("{") :]) for line in lines if line.endswith("}"))
        return [tuple(str(row[column]) for column in COLUMNS) for row in rows]

    def wait_for(self, count: int, members: list[Process]) -> None:
        def has_reached() -> bool:
            time.sleep(0.2)
            assert all(it.is_running() for it in members), "expected the members to keep running"
            return len(set(self.effects())) >= count

        wait_until(has_reached, f"{count} events")

    def disturb(self, kills: int, rng: random.Random) -> None:
        members = [self.member()]
        self.wait_for(100, members)
        members.append(self.member())
        wait_until(lambda: "partition assigned" in members[1].errors(), "a rebalance")
        done = len(set(self.effects()))
        step = (len(self.good) - done) // (kills + 4)
        for number in range(kills):
            self.wait_for(done + step * (number + 1), members)
            victims = [[rng.choice(members)], members, [self.receiver or members[0]]][number % 3]
            for victim in victims:
                victim.kill()
            time.sleep(rng.uniform(0, 1))
            for victim in victims:
                victim.start()
        self.wait_for(done + step * (kills + 1), members)
        for member in members:
            # One that was just restarted may not handle the signal yet.
            assert member.stop(signal.SIGINT) in (0, -signal.SIGINT if kills else 0), "expected a clean shutdown"
        assert kills or len(self.effects()) < len(self.good), "expected the shutdowns to come before the end"
        assert self.member("--until-end").wait() in (0, 3), "expected the subscription to reach the end"

    def judge(self, kills: int) -> None:
        run, effects = self.run, self.effects()
        first = list(dict.fromkeys(effects))
        (lost, surplus, reordered), repeats = compare(self.good, first), len(effects) - len(first)
        listing = run.cli("parked", "list", "--log", self.parked, "--json")
        parked = {row["key"]: row["letters"] for row in map(json.loads, listing.lines())}
        counts = f"applied={len(first)} parked={sum(parked.values())} parked_keys={len(parked)}"
        print(f"{counts} repeats={repeats} lost={lost} reordered={reordered}")
        assert (lost, surplus, reordered) == (0, 0, 0), "expected each key's events in order, up to its first bad one"
        assert parked.keys() == self.bad_keys, f"expected the bad keys to be parked: {parked.keys() ^ self.bad_keys}"
        assert len(first) + sum(parked.values()) == len(self.events), "expected every other event to be parked"
        assert repeats > 0 if kills else repeats == 0, "expected repeats after kills, and only then"


def receiver_source(form: str) -> str:
    """The guide's receiver, which here answers late and also prints repeats."""
    source, answer, start = HTTP_GUIDE.block("js", "express"), "response.json({ statuses })", "const statuses ="
    refusal = "if (request.body.some((it) => !it.data.step)) return response.sendStatus(422);"
    for old, new in [
        ("applied.add(event.recorduid);", ""),
        (answer, f"setTimeout(() => {answer}, {DELAY_MS[form]})"),
        (start, refusal + start if form == "halves" else start),
    ]:
        before, after = source.split(old)
        source = before + new + after
    return source
