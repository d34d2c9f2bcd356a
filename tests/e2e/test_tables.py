"""The receiver of docs/tables.md and the example `bulk_upsert` keep their tables exact."""

import json
import random
import re
import time

import pytest
from harness.effects import permit_events
from harness.guides import Guide
from harness.processes import Process, wait_until
from harness.run import Run
from harness.servers import unique
from harness.tools import pip_install

GUIDE = Guide.read("tables")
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


class Table:
    """A new log in PostgreSQL, and the table that follows it."""

    def __init__(self, run: Run, form: str) -> None:
        self.run, self.form, self.log_name = run, form, unique("tables_")
        self.name = "stock_levels" if form == "example" else "documents"
        self.log = run.postgres.log(self.log_name)
        run.cli("create", self.log, "--partitions=2")
        run.postgres.psql(f"DROP TABLE IF EXISTS {self.name}")
        self.receivers: list[Process] = []
        if form == "example":
            self.finish()
            run.postgres.psql(BUSY_TABLE)
            return
        run.postgres.psql(GUIDE.block("sql", "CREATE TABLE"))
        run.postgres.psql("ALTER TABLE documents ADD CONSTRAINT valid CHECK ((data->>'level')::int >= 0)")
        config = GUIDE.block("toml")
        (run.folder / "documents.toml").write_text(config if form == "newest" else config.replace("keep_", "# keep_"))
        (run.folder / "documents.py").write_text(GUIDE.block("python") + BUSY_RECEIVER)
        pip_install(*GUIDE.packages("pip"))
        command = ["uvicorn", "--port", str(run.port), "documents:app"]
        self.receivers.append(run.start(command, DATABASE=run.postgres.url))

    def send(self, events: list[Event]) -> None:
        self.run.cli("send", self.log, "--key", "case", given="\n".join(map(json.dumps, events)))

    def consumer(self) -> Process:
        if self.form == "example":
            command = [self.run.example("bulk_upsert"), self.log, "parked"]
            return self.run.start(command, PROCESSION_POSTGRES=self.run.postgres.url)
        options = re.findall(r"--http-batch .*", GUIDE.text)[0].split()
        return self.run.consumer(self.log, "documents", "--config", "documents.toml", "--until-end", *options)

    def finish(self) -> None:
        assert self.consumer().wait() == 0, "expected the consumer to reach the end"

    def rows(self) -> dict[str, Event]:
        return {
            it["case"]: it
            for it in map(json.loads, self.run.postgres.psql(f"SELECT data FROM {self.name} WHERE data IS NOT NULL"))
        }

    def kill_while_writing(self) -> None:
        before, consumer = self.rows(), self.consumer()
        wait_until(lambda: self.rows() != before, "the table to change")
        assert consumer.is_running(), "expected the kill to come before the end"
        consumer.kill()
        for receiver in self.receivers:
            receiver.kill()
            receiver.start()

    def parked(self) -> set[str]:
        listing = self.run.start([self.run.binary, "parked", "list", "--log", "parked", "--json"])
        assert listing.wait() == 0 or "no parked records" in listing.errors(), "expected the list of parked keys"
        return {json.loads(line)["key"] for line in listing.lines()}


@pytest.mark.parametrize("form", ["receiver", "newest", "example"])
def test_the_table_is_exact_after_a_redrive(run: Run, rng: random.Random, form: str) -> None:
    """The permit events, with 1 % bad rows, tombstones, a resize, kills and 429s.

    `newest` is the receiver with `keep_newest`. For `example`, the database refuses some statements instead.
    """
    table, events = Table(run, form), list[Event]()
    for number, (case, step, _) in enumerate(permit_events()):
        events.append({"case": case, "step": step, "version": number, "level": -1 if rng.random() < 0.01 else 0})
    expected, bad = {str(it["case"]): it for it in events}, {str(it["case"]) for it in events if it["level"] == -1}
    table.send([it for it in events if expected[str(it["case"])] is not it])
    table.kill_while_writing()
    # So the last record of a key that moves has a lower offset than its earlier ones.
    run.cli("resize", table.log, "--partitions=4")
    table.send(list(expected.values()))
    for key in rng.sample(sorted(expected), 20):
        run.postgres.psql(f"SELECT procession_send_record('{table.log_name}', '{key}', NULL)")
        del expected[key]
    table.kill_while_writing()
    # The newest record of a parked key that has moved waits in the log, which the CLI reports with its exit code.
    last = table.consumer()
    assert last.wait() in (0, 3) or "parked records from before a resize" in last.errors(), (
        "expected the other keys to finish"
    )
    parked = table.parked()
    assert parked <= bad if table.form == "newest" else parked == bad, (
        f"expected the bad keys to be parked: {parked ^ bad}"
    )
    run.postgres.psql(f"ALTER TABLE {table.name} DROP CONSTRAINT valid")
    run.cli("parked", "redrive", "--log", "parked", "--all")
    table.finish()
    assert table.rows() == expected and not table.parked(), "expected the table to be exact after the redrive"
    print(f"events={len(events)} rows={len(expected)} bad_keys={len(bad)} parked_keys={len(parked)}")


def test_a_locked_row_does_not_hold_back_the_others(run: Run) -> None:
    table = Table(run, "receiver")
    table.send([{"case": str(key), "version": 1} for key in range(2000)])
    lock = "INSERT INTO documents VALUES ('777'); SELECT pg_sleep(600)"
    run.start([*run.postgres.psql_command(), "-c", lock], PGAPPNAME=table.log_name)
    session = f"FROM pg_stat_activity WHERE application_name = '{table.log_name}' AND wait_event = 'PgSleep'"
    wait_until(lambda: run.postgres.psql(f"SELECT pid {session}"), "the lock")
    consumer, started = table.consumer(), time.monotonic()
    wait_until(lambda: len(table.rows()) == 1999, "the other rows")
    seconds = time.monotonic() - started
    run.postgres.psql(f"SELECT pg_terminate_backend(pid) {session}")
    assert consumer.wait() == 0 and len(table.rows()) == 2000, "expected the last row after the lock"
    print(f"the other rows took {seconds:.0f} s")
