#!/usr/bin/env python3
"""Passes the permit events, of which 1 % are bad, through `Bulk` and `consume --http-batch`.

    scripts/postgres run -- scripts/kafka run -- scripts/check-bulk [--kills N] [--logs LOG...] [FORM...]

    rust      `Bulk` inserts into PostgreSQL, where a bad row fails its statement
    statuses  the Express receiver of docs/http.md, which has a status for each record
    halves    the same, but a bad record fails its whole request

Each form runs twice on each log. First a second member joins and both shut down cleanly, which must repeat nothing.
Then members and the receiver are killed. No event may be lost or reordered, and exactly the bad keys are parked.

Last line: checks=N   Exit code 1 if a check fails.
"""

import csv
import json
import os
import random
import signal
import subprocess
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from kills import PERMITS, ROOT, TARGET, compare, new_parser, permit_events, seeded, variable
from receivers import Process, Run, block, install, psql

FORMS, LOGS = ["rust", "statuses", "halves"], ["file", "postgres", "kafka"]
# Between an effect and its answer, so that kills and rebalances meet running calls.
DELAY_MS = {"rust": 100, "statuses": 250, "halves": 100}
TABLE = "CREATE TABLE IF NOT EXISTS bulk_effects (n BIGSERIAL, run TEXT, data JSONB CHECK (data->>'step' <> ''))"
COLUMNS = ("case", "step", "number")

Event = tuple[str, ...]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--built", type=Path, help="a folder with procession and examples/bulk_permits")
    parser.add_argument("--kills", type=int, default=3, help="for each form and log (default: 3)")
    parser.add_argument("--logs", nargs="+", choices=LOGS, default=LOGS)
    parser.add_argument("forms", nargs="*", metavar="FORM", default=FORMS)
    args = parser.parse_args()
    if unknown := set(args.forms) - set(FORMS):
        parser.error(f"no such form: {', '.join(sorted(unknown))}")
    rng = seeded(args.seed)
    if not args.built:
        targets = ["--bin", "procession", "--example", "bulk_permits"]
        subprocess.run(["cargo", "build", "--quiet", "--features", "full", *targets], cwd=ROOT, check=True)
    install()
    checks = list(product(args.logs, args.forms, (0, args.kills)))
    for backend, form, kills in checks:
        with ExitStack() as stack:
            check = Check(Run(str((args.built or TARGET / "debug").resolve() / "procession"), stack), backend, form, rng)
            check.disturb(kills, rng)
            print(f"log={backend} form={form} kills={kills}", end=" ")
            check.judge(kills)
    print(f"checks={len(checks)}")


class Check:
    def __init__(self, run: Run, backend: str, form: str, rng: random.Random) -> None:
        self.run, self.form, self.name = run, form, f"bulk-{os.urandom(4).hex()}"
        self.log, self.parked = new_logs(run, backend, [self.name, f"{self.name}-parked"])
        rows = permit_events(PERMITS)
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
        self.receiver = None if form == "rust" else run.receiver("batches.mjs", receiver_source(form))
        if not self.receiver:
            psql(TABLE)

    def member(self, *options: str) -> Process:
        if not self.receiver:
            program = Path(self.run.binary).parent / "examples/bulk_permits"
            arguments = [self.log, self.parked, self.name, variable("PROCESSION_POSTGRES"), str(DELAY_MS[self.form])]
            return self.run.start([str(program), *arguments, *options])
        batches = ["--http-batch=50", "--concurrency=100", "--park", self.parked, "--log-format=json"]
        session = ["-X", "session.timeout.ms=4000", "-X", "heartbeat.interval.ms=500"]
        return self.run.consumer(self.log, self.name, *batches, *session, *options)

    def effects(self) -> list[Event]:
        query = f"SELECT data FROM bulk_effects WHERE run = '{self.name}' ORDER BY n"
        lines = self.receiver.lines() if self.receiver else psql(query)
        rows = (json.loads(line[line.index("{") :]) for line in lines if line.endswith("}"))
        return [tuple(str(row[column]) for column in COLUMNS) for row in rows]

    def wait_for(self, count: int, members: list[Process]) -> None:
        def has_reached() -> bool:
            time.sleep(0.2)
            self.run.expect(all(it.is_running() for it in members), "the members to keep running")
            return len(set(self.effects())) >= count

        self.run.wait_until(has_reached, f"{count} events")

    def disturb(self, kills: int, rng: random.Random) -> None:
        run, members = self.run, [self.member()]
        self.wait_for(100, members)
        members.append(self.member())
        run.wait_until(lambda: "partition assigned" in members[1].errors(), "a rebalance")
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
            run.expect(member.stop(signal.SIGINT) in (0, -signal.SIGINT if kills else 0), "a clean shutdown")
        run.expect(kills or len(self.effects()) < len(self.good), "the shutdowns to come before the end")
        run.expect(self.member("--until-end").wait() == 0, "the subscription to reach the end")

    def judge(self, kills: int) -> None:
        run, effects = self.run, self.effects()
        first = list(dict.fromkeys(effects))
        (lost, surplus, reordered), repeats = compare(self.good, first), len(effects) - len(first)
        listing = run.start([run.binary, "parked", "list", "--log", self.parked, "--json"])
        run.expect(listing.wait() == 0, "the list of parked keys")
        parked = {row["key"]: row["letters"] for row in map(json.loads, listing.lines())}
        counts = f"applied={len(first)} parked={sum(parked.values())} parked_keys={len(parked)}"
        print(f"{counts} repeats={repeats} lost={lost} reordered={reordered}", flush=True)
        run.expect((lost, surplus, reordered) == (0, 0, 0), "each key's events in order, up to its first bad one")
        run.expect(parked.keys() == self.bad_keys, f"the bad keys to be parked: {parked.keys() ^ self.bad_keys}")
        run.expect(len(first) + sum(parked.values()) == len(self.events), "every other event to be parked")
        run.expect(repeats > 0 if kills else repeats == 0, "repeats after kills, and only then")


def new_logs(run: Run, backend: str, names: list[str]) -> list[str]:
    if backend == "kafka":
        run.kafka(variable("PROCESSION_KAFKA"), "create", "4", *names)
        return [f"kafka://{variable('PROCESSION_KAFKA')}/{name}" for name in names]
    return names if backend == "file" else [f"{variable('PROCESSION_POSTGRES')}?log={name}" for name in names]


def receiver_source(form: str) -> str:
    """The guide's receiver, which here answers late and also prints repeats."""
    source, answer, start = block("js", "express"), "response.json({ statuses })", "const statuses ="
    refusal = "if (request.body.some((it) => !it.data.step)) return response.sendStatus(422);"
    for old, new in [
        ("applied.add(event.recorduid);", ""),
        (answer, f"setTimeout(() => {answer}, {DELAY_MS[form]})"),
        (start, refusal + start if form == "halves" else start),
    ]:
        before, after = source.split(old)
        source = before + new + after
    return source


if __name__ == "__main__":
    main()
