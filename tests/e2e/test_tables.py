#!/usr/bin/env python3
"""Checks that the receiver of docs/tables.md and the example `bulk_upsert` keep their tables exact.

    scripts/postgres run -- scripts/check-tables --built FOLDER [CHECK...]

    receiver  the permit events, with 1 % bad rows, tombstones, a resize, kills and 429s, and then a redrive
    newest    the same with `keep_newest`
    example   the same through `bulk_upsert`, whose database refuses some statements instead
    locked    one row is locked, and the others must be written

Last line: checks=N   Exit code 1 if a check fails.
"""

import json
import os
import random
import re
import shlex
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from kills import PERMITS, ROOT, new_parser, permit_events, seeded, variable
from receivers import TOOLS, Process, Run, block, install, psql

GUIDE = (ROOT / "docs/tables.md").read_text()
CHECKS = ["receiver", "newest", "example", "locked"]
BUSY_RECEIVER = """
import random
from fastapi import Response

@app.middleware("http")
async def quota(request, call):
    return Response(None, 429, {"retry-after": "0.2"}) if random.random() < 0.03 else await call(request)
"""
BUSY_TABLE = """CREATE OR REPLACE FUNCTION busy() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF random() < 0.03 THEN RAISE too_many_connections; END IF; PERFORM pg_sleep(0.1); RETURN NULL; END $$;
    CREATE TRIGGER busy BEFORE INSERT ON stock_levels EXECUTE FUNCTION busy()"""

Event = dict[str, str | int]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--built", type=Path, required=True, help="a folder with procession and examples/bulk_upsert")
    parser.add_argument("checks", nargs="*", metavar="CHECK", default=CHECKS)
    args = parser.parse_args()
    if unknown := set(args.checks) - set(CHECKS):
        parser.error(f"no such check: {', '.join(sorted(unknown))}")
    rng = seeded(args.seed)
    install()
    [packages] = re.findall(r"^pip install (.*)$", GUIDE, re.MULTILINE)
    subprocess.run([TOOLS / "bin/pip", "install", "-q", "--disable-pip-version-check", *shlex.split(packages)], check=True)
    for name in args.checks:
        with ExitStack() as stack:
            table = Table(Run(str(args.built.resolve() / "procession"), stack), name)
            print(f"{name}: {check_locked(table) if name == 'locked' else check_permits(table, rng)}", flush=True)
    print(f"checks={len(args.checks)}")


class Table:
    """A new log in PostgreSQL, and the table that follows it."""

    def __init__(self, run: Run, check: str) -> None:
        self.run, self.check, self.log_name = run, check, f"tables_{os.urandom(4).hex()}"
        self.name = "stock_levels" if check == "example" else "documents"
        self.log = f"{variable('PROCESSION_POSTGRES')}?log={self.log_name}"
        run.cli("create", self.log, "--partitions=2")
        psql(f"DROP TABLE IF EXISTS {self.name}")
        self.receivers: list[Process] = []
        if check == "example":
            self.finish()
            psql(BUSY_TABLE)
            return
        psql(block("sql", "CREATE TABLE", GUIDE))
        psql("ALTER TABLE documents ADD CONSTRAINT valid CHECK ((data->>'level')::int >= 0)")
        config = block("toml", "", GUIDE)
        (run.folder / "documents.toml").write_text(config if check == "newest" else config.replace("keep_", "# keep_"))
        (run.folder / "documents.py").write_text(block("python", "", GUIDE) + BUSY_RECEIVER)
        command = [str(TOOLS / "bin/uvicorn"), "--port", str(run.port), "documents:app"]
        self.receivers.append(run.start(command, DATABASE=variable("PROCESSION_POSTGRES")))

    def send(self, events: list[Event]) -> None:
        self.run.cli("send", self.log, "--key", "case", given="\n".join(map(json.dumps, events)))

    def consumer(self) -> Process:
        if self.check == "example":
            return self.run.start([str(Path(self.run.binary).parent / "examples/bulk_upsert"), self.log, "parked"])
        options = re.findall(r"--http-batch .*", GUIDE)[0].split()
        return self.run.consumer(self.log, "documents", "--config", "documents.toml", "--until-end", *options)

    def finish(self) -> None:
        self.run.expect(self.consumer().wait() == 0, "the consumer to reach the end")

    def rows(self) -> dict[str, Event]:
        return {it["case"]: it for it in map(json.loads, psql(f"SELECT data FROM {self.name} WHERE data IS NOT NULL"))}

    def kill_while_writing(self) -> None:
        before, consumer = self.rows(), self.consumer()
        self.run.wait_until(lambda: self.rows() != before, "the table to change")
        self.run.expect(consumer.is_running(), "the kill to come before the end")
        consumer.kill()
        for receiver in self.receivers:
            receiver.kill()
            receiver.start()

    def parked(self) -> set[str]:
        listing = self.run.start([self.run.binary, "parked", "list", "--log", "parked", "--json"])
        self.run.expect(listing.wait() == 0 or "no parked records" in listing.errors(), "the list of parked keys")
        return {json.loads(line)["key"] for line in listing.lines()}


def check_permits(table: Table, rng: random.Random) -> str:
    run, events = table.run, list[Event]()
    for number, (case, step, _) in enumerate(permit_events(PERMITS)):
        events.append({"case": case, "step": step, "version": number, "level": -1 if rng.random() < 0.01 else 0})
    expected, bad = {str(it["case"]): it for it in events}, {str(it["case"]) for it in events if it["level"] == -1}
    table.send([it for it in events if expected[str(it["case"])] is not it])
    table.kill_while_writing()
    # So the last record of a key that moves has a lower offset than its earlier ones.
    run.cli("resize", table.log, "--partitions=4")
    table.send(list(expected.values()))
    for key in rng.sample(sorted(expected), 20):
        psql(f"SELECT procession_send_record('{table.log_name}', '{key}', NULL)")
        del expected[key]
    table.kill_while_writing()
    # The newest record of a parked key that has moved waits in the log, which the CLI reports with its exit code.
    last = table.consumer()
    run.expect(last.wait() == 0 or "parked records from before a resize" in last.errors(), "the other keys to finish")
    parked = table.parked()
    run.expect(parked <= bad if table.check == "newest" else parked == bad, f"the bad keys to be parked: {parked ^ bad}")
    psql(f"ALTER TABLE {table.name} DROP CONSTRAINT valid")
    run.cli("parked", "redrive", "--log", "parked", "--all")
    table.finish()
    run.expect(table.rows() == expected and not table.parked(), "the table to be exact after the redrive")
    return f"events={len(events)} rows={len(expected)} bad_keys={len(bad)} parked_keys={len(parked)}"


def check_locked(table: Table) -> str:
    table.send([{"case": str(key), "version": 1} for key in range(2000)])
    lock = "INSERT INTO documents VALUES ('777'); SELECT pg_sleep(600)"
    table.run.start(["psql", "-X", variable("PROCESSION_POSTGRES"), "-c", lock], PGAPPNAME=table.log_name)
    session = f"FROM pg_stat_activity WHERE application_name = '{table.log_name}' AND wait_event = 'PgSleep'"
    table.run.wait_until(lambda: psql(f"SELECT pid {session}"), "the lock")
    consumer, started = table.consumer(), time.monotonic()
    table.run.wait_until(lambda: len(table.rows()) == 1999, "the other rows")
    seconds = time.monotonic() - started
    psql(f"SELECT pg_terminate_backend(pid) {session}")
    table.run.expect(consumer.wait() == 0 and len(table.rows()) == 2000, "the last row after the lock")
    return f"the other rows took {seconds:.0f} s"


if __name__ == "__main__":
    main()
