"""Follows the PostgreSQL guides without Rust, with their own commands and calls."""

import base64
import json
import re
import shutil
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from harness.guides import Guide
from harness.processes import wait_until
from harness.run import Run
from harness.servers import unique
from harness.tools import npm_install, pip_install
from harness.web import Request, serving

GUIDE = Guide.read("postgres", "postgres-operations")
PACKAGES = ["psycopg[binary]", "asyncpg", "alembic"]

TEXTS = [r"CORP\101", r"\x41", "a\\", "", "o'; --\"%s $1", " é😀\r\n\t", "NULL", "007"]
BYTES = [it.hex() for it in (bytes(range(256)), b"", rb"\101\x41")]
KEYS = {"text": TEXTS, "bytea": BYTES, "uuid": [str(uuid.UUID(int=2**127 + 10))], "bigint": ["7", str(-(2**63))]}
# The JSON has the spacing of jsonb.
PAYLOADS = {"text": TEXTS, "bytea": BYTES, "jsonb": [r'{"a": [1, "é\\101"]}']}
HEADERS = {"type": r"é\101 '", "empty": ""}

# Each program converts the strings of cases.json to its language's types. CALL stands for the guide's call.
PYTHON = """
import asyncio, asyncpg, json, os, psycopg, uuid
types = {"text": str, "jsonb": str, "bytea": bytes.fromhex, "uuid": uuid.UUID, "bigint": int}
async def main() -> None:
    conn = CONNECT
    for it in json.load(open("cases.json")):
        key, payload = types[it["keyType"]](it["key"]), types[it["payloadType"]](it["payload"])
        sql, headers = it["sql"], it["headers"]
        CALL
asyncio.run(main())
"""
NODE = """
import fs from "node:fs";
import pg from "pg";
const types = {text: String, uuid: String, jsonb: JSON.parse, bytea: it => Buffer.from(it, "hex"), bigint: BigInt};
const conn = new pg.Client(process.env.DATABASE);
await conn.connect();
for (const {sql, headers, ...it} of JSON.parse(fs.readFileSync("cases.json"))) {
    const key = types[it.keyType](it.key), payload = types[it.payloadType](it.payload);
    CALL;
}
await conn.end();
"""
GO = """
package main
import ("context"; "encoding/hex"; "encoding/json"; "os"; "strconv"; "github.com/jackc/pgx/v5")
func must[T any](value T, err error) T { if err != nil { panic(err) }; return value }
func typed(kind, text string) any {
    switch kind {
    case "bytea": return must(hex.DecodeString(text))
    case "bigint": return must(strconv.ParseInt(text, 10, 64))
    }
    return text
}
func main() {
    ctx := context.Background()
    conn := must(pgx.Connect(ctx, os.Getenv("DATABASE")))
    var cases []struct { Sql, Key, KeyType, Payload, PayloadType string; Headers map[string]string }
    err := json.Unmarshal(must(os.ReadFile("cases.json")), &cases)
    for _, it := range must(cases, err) {
        sql, key, payload, headers := it.Sql, typed(it.KeyType, it.Key), typed(it.PayloadType, it.Payload), it.Headers
        CALL
        must(0, err)
    }
}
"""
ALEMBIC_ENV = """
import os, sqlalchemy
from alembic import context
with sqlalchemy.create_engine(os.environ["DATABASE"].replace("postgres:", "postgresql+psycopg:", 1)).begin() as it:
    context.configure(connection=it, target_metadata=sqlalchemy.MetaData(), include_name=include_name)
    context.run_migrations()
"""
DRIVERS = {
    "psycopg": (
        PYTHON.replace("CONNECT", 'psycopg.connect(os.environ["DATABASE"], autocommit=True)'),
        "python3 send.py",
    ),
    "asyncpg": (PYTHON.replace("CONNECT", 'await asyncpg.connect(os.environ["DATABASE"])'), "python3 send.py"),
    "node-postgres": (NODE, "node send.mjs"),
    "pgx": (GO, "go mod init send; go get github.com/jackc/pgx/v5; go run send.go"),
}


@pytest.fixture(autouse=True)
def database(run: Run) -> None:
    """The guide's commands find a new database, and the client programs of the server's version."""
    run.environment["DATABASE"] = run.postgres.new_database()
    run.environment["PATH"] = f"{run.postgres.variable('STATE')}/bin:{run.environment['PATH']}"


@pytest.mark.parametrize("driver", DRIVERS)
def test_awkward_records_arrive_unchanged(run: Run, driver: str) -> None:
    pip_install(*PACKAGES)
    npm_install("pg@8")
    source, command = DRIVERS[driver]
    run.shell('procession create "$DATABASE?log=orders" --partitions 1')
    [(before, call, after)] = re.findall(rf'^\| {driver} \| `(.*?)"(.*?)"(.*)` \|$', GUIDE.text, re.MULTILINE)
    template = call.replace("::text", "::{}").replace("::bytea", "::{}")
    cases = [
        {"sql": template.format(k, p), "keyType": k, "key": key, "payloadType": p, "payload": payload}
        for k in KEYS
        for key in KEYS[k]
        for p in PAYLOADS
        for payload in PAYLOADS[p]
    ]
    (run.folder / "cases.json").write_text(json.dumps([{**it, "headers": HEADERS} for it in cases]))
    (run.folder / command.split()[-1]).write_text(source.replace("CALL", f"{before}sql{after}"))
    # The first Go build can take minutes.
    run.start(["bash", "-ec", command]).ended(seconds=None)
    lines = run.shell('procession cat "$DATABASE?log=orders" --json').lines()
    for case, record in zip(cases, map(json.loads, lines), strict=True):
        name, text = record["key"], record["payload"]
        key = bytes.fromhex(name[4:]) if name.startswith("hex:") else name.encode()
        payload = base64.b64decode(text) if record["payload_encoding"] == "base64" else text.encode()
        for part, arrived in (("key", key), ("payload", payload)):
            sent = bytes.fromhex(case[part]) if case[f"{part}Type"] == "bytea" else case[part].encode()
            assert arrived == sent, (case, record)
        assert dict(record["headers"]) == HEADERS, record
    print(f"{driver}: {len(cases)} records arrived unchanged")


def test_the_guide_works_as_printed(run: Run) -> None:
    """From an empty database to a trigger, a sidecar and retention, and then a test database from a dump."""
    create, consume = GUIDE.blocks("Set up without Rust")
    run.shell(create)
    sql(run, "CREATE TABLE orders (id INT PRIMARY KEY, customer UUID);" + GUIDE.blocks("Send from a trigger")[0])
    insert = f"INSERT INTO orders SELECT n, '{uuid.uuid4()}' FROM generate_series(0, 99) n"
    with sidecar(run, consume) as accepted:
        sql(run, insert)
        wait_until(lambda: ids(accepted) == list(range(100)), "the orders in order", seconds=60)
        sql(run, GUIDE.blocks("Send from any language")[0])
        wait_until(lambda: [it.body for it in accepted[100:]] == [b'{"paid": true}'], "the record", seconds=60)
        sql(run, "DELETE FROM orders WHERE id = 7")
        wait_until(lambda: ids(accepted[101:]) == [7], "the delete", seconds=60)
        assert "older than 30d or beyond 50GiB" in run.shell(GUIDE.blocks("Retention")[0]).output.read_text()
        run.shell('procession retention "$DATABASE?log=billing-parked" --retain-for 30d')
        run.shell('procession retention "$DATABASE?log=orders" --retain-for 3s')
        left = "SELECT count(*) FROM procession_log_records JOIN procession_logs ON id = log WHERE name = 'orders'"
        wait_until(lambda: sql(run, left) == ["0"], "the sidecar to apply the new limit", seconds=60)
    run.environment["NEW"] = run.postgres.new_database()
    run.shell(GUIDE.blocks("Set up a test database")[0])
    run.environment["DATABASE"] = run.environment["NEW"]
    run.shell(create.splitlines()[-1])
    with sidecar(run, consume) as accepted:
        sql(run, insert)
        wait_until(lambda: ids(accepted) == list(range(100)), "the test database to deliver", seconds=60)


def test_alembic_installs_the_tables_and_proposes_no_change(run: Run) -> None:
    pip_install(*PACKAGES)
    upgrade, include_name = GUIDE.blocks("Use your own migration tool")
    run.shell("procession migrate --print > procession.sql; alembic init steps")
    (run.folder / "steps/env.py").write_text(include_name + ALEMBIC_ENV)
    (run.folder / "steps/versions/a.py").write_text(
        f"from alembic import op\nrevision, down_revision = 'a', None\n{upgrade}"
    )
    run.shell("alembic upgrade head; alembic check")
    sql(run, GUIDE.blocks("Send from any language")[0])
    assert "up to date" in run.shell('procession migrate "$DATABASE"').output.read_text()


def test_a_backlog_is_delivered_from_a_full_disk(run: Run) -> None:
    """The backlog has 60 MB, and 50 MB are free. This needs root, and waits minutes for autovacuum."""
    volume, name, records = run.new_folder(), unique("small_"), 32_000
    run.shell(f"mount -t tmpfs -o size=200m tmpfs {volume}; chown nobody {volume}")
    run.stack.callback(run.shell, f"umount --lazy {volume}")
    run.postgres.psql(f"CREATE TABLESPACE {name} LOCATION '{volume}'")
    run.stack.callback(run.postgres.psql, f"DROP TABLESPACE {name}")
    run.environment["DATABASE"] = run.postgres.new_database(name, f"TABLESPACE {name}")
    run.stack.callback(run.postgres.psql, f"DROP DATABASE {name} (FORCE)")
    run.shell(GUIDE.blocks("Set up without Rust")[0].splitlines()[-1])
    sql(
        run,
        f"""SELECT count(procession_send_record('orders', n % 100, rpad(n::TEXT, 1875)))
        FROM generate_series(1, {records}) n""",
    )
    # The files of a new database are sparse until then.
    sql(run, "CHECKPOINT")
    Path(volume, "other").write_bytes(bytes(shutil.disk_usage(volume).free - 50_000_000))
    with sidecar(run, GUIDE.blocks("Set up without Rust")[1]) as accepted:
        wait_until(lambda: len(accepted) > 0, "some records", seconds=60)
        assert sql(run, "SELECT EXISTS (SELECT FROM procession_log_staged)") == ["t"], "the backlog has fitted"
        run.shell('procession retention "$DATABASE?log=orders" --retain-bytes 1MiB')
        wait_until(lambda: len(accepted) >= records, "all records", seconds=600)
    expected = sorted(range(1, records + 1), key=lambda n: n % 100)
    assert sorted((int(it.body) for it in accepted), key=lambda n: n % 100) == expected


@contextmanager
def sidecar(run: Run, command: str) -> Iterator[list[Request]]:
    """Runs the command beside a service, and yields the requests that the service has received."""
    port = run.free_port()
    with serving(port, keep_alive=True) as accepted:
        process = run.start(["bash", "-c", f"exec {command}"], SERVICE=f"http://127.0.0.1:{port}/")
        yield accepted
        assert process.stop() == 0


def sql(run: Run, statement: str) -> list[str]:
    return run.postgres.psql(statement, url=run.environment["DATABASE"])


def ids(requests: list[Request]) -> list[int]:
    return [json.loads(it.body)["id"] for it in requests]
