#!/usr/bin/env python3
"""Follows the PostgreSQL guides without Rust, with their own commands and calls.

    scripts/postgres run -- scripts/check-postgres [--binary PROCESSION] [STEP...]

drivers    psycopg, asyncpg, node-postgres and pgx send awkward records, which must arrive unchanged. Needs npm and go.
guide      From an empty database to a trigger, a sidecar and retention, and then a test database from a dump.
alembic    Alembic installs the tables, and then proposes no change.
full_disk  A backlog of 60 MB is delivered with 50 MB free. Needs root, and waits minutes for autovacuum.
"""

import argparse
import base64
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
GUIDE = "".join((ROOT / f"docs/{name}.md").read_text() for name in ("postgres", "postgres-operations"))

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


def main() -> None:
    steps = {it.__name__: it for it in (drivers, guide, alembic, full_disk)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path)
    parser.add_argument("steps", nargs="*", default=list(steps))
    args = parser.parse_args()
    if not steps.keys() >= set(args.steps):
        parser.error(f"the steps are {', '.join(steps)}")
    if args.binary is None:
        subprocess.run(["cargo", "build", "-q", "--features=cli,postgres", "--bin=procession"], cwd=ROOT, check=True)
    binary = (args.binary or TARGET / "debug/procession").resolve()
    programs = Path(os.environ["PROCESSION_POSTGRES_STATE"], "bin").resolve()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        Path("procession").symlink_to(binary)
        os.environ["PATH"] = f"{folder}:{folder}/venv/bin:{programs}:{os.environ['PATH']}"
        if {"drivers", "alembic"} & set(args.steps):
            shell("python3 -m venv venv; venv/bin/pip -q install --no-compile 'psycopg[binary]' asyncpg alembic")
        for name in args.steps:
            steps[name]()
            print(f"{name}: passed", flush=True)


def drivers() -> None:
    shell("npm install --silent --prefix . pg@8")
    url = 'os.environ["DATABASE"]'
    programs = {
        "psycopg": (PYTHON.replace("CONNECT", f"psycopg.connect({url}, autocommit=True)"), "python3 send.py"),
        "asyncpg": (PYTHON.replace("CONNECT", f"await asyncpg.connect({url})"), "python3 send.py"),
        "node-postgres": (NODE, "node send.mjs"),
        "pgx": (GO, "go mod init send; go get github.com/jackc/pgx/v5; go run send.go"),
    }
    for driver, (source, command) in programs.items():
        use_new_database()
        shell('procession create "$DATABASE?log=orders" --partitions 1')
        [(before, sql, after)] = re.findall(rf'^\| {driver} \| `(.*?)"(.*?)"(.*)` \|$', GUIDE, re.MULTILINE)
        template = sql.replace("::text", "::{}").replace("::bytea", "::{}")
        cases = [
            {"sql": template.format(k, p), "keyType": k, "key": key, "payloadType": p, "payload": payload}
            for k in KEYS for key in KEYS[k] for p in PAYLOADS for payload in PAYLOADS[p]
        ]
        Path("cases.json").write_text(json.dumps([{**it, "headers": HEADERS} for it in cases]))
        Path(command.split()[-1]).write_text(source.replace("CALL", f"{before}sql{after}"))
        shell(command)
        lines = shell('procession cat "$DATABASE?log=orders" --json').split("\n")
        for case, record in zip(cases, map(json.loads, lines), strict=True):
            name, text = record["key"], record["payload"]
            key = bytes.fromhex(name[4:]) if name.startswith("hex:") else name.encode()
            payload = base64.b64decode(text) if record["payload_encoding"] == "base64" else text.encode()
            for part, arrived in (("key", key), ("payload", payload)):
                sent = bytes.fromhex(case[part]) if case[f"{part}Type"] == "bytea" else case[part].encode()
                assert arrived == sent, (case, record)
            assert dict(record["headers"]) == HEADERS, record
        print(f"{driver}: {len(cases)} records arrived unchanged", flush=True)


def guide() -> None:
    use_new_database()
    create, consume = blocks("Set up without Rust")
    shell(create)
    psql("CREATE TABLE orders (id INT PRIMARY KEY, customer UUID);" + blocks("Send from a trigger")[0])
    insert = f"INSERT INTO orders SELECT n, '{uuid.uuid4()}' FROM generate_series(0, 99) n"
    with sidecar(consume) as bodies:
        psql(insert)
        until("the orders arrive in order", lambda: [json.loads(it)["id"] for it in bodies] == list(range(100)))
        psql(blocks("Send from any language")[0])
        until("the record arrives", lambda: bodies[100:] == [b'{"paid": true}'])
        psql("DELETE FROM orders WHERE id = 7")
        until("the delete arrives", lambda: [json.loads(it)["id"] for it in bodies[101:]] == [7])
        assert "older than 30d or beyond 50GiB" in shell(blocks("Retention")[0])
        shell('procession retention "$DATABASE?log=billing-parked" --retain-for 30d')
        shell('procession retention "$DATABASE?log=orders" --retain-for 3s')
        left = "SELECT count(*) FROM procession_log_records JOIN procession_logs ON id = log WHERE name = 'orders'"
        until("the sidecar applies the new limit", lambda: psql(left) == "0")
    use_new_database("NEW")
    shell(blocks("Set up a test database")[0])
    os.environ["DATABASE"] = os.environ["NEW"]
    shell(create.splitlines()[-1])
    with sidecar(consume) as bodies:
        psql(insert)
        until("the test database delivers", lambda: [json.loads(it)["id"] for it in bodies] == list(range(100)))


def alembic() -> None:
    use_new_database()
    upgrade, include_name = blocks("Use your own migration tool")
    shell("procession migrate --print > procession.sql; alembic init steps")
    Path("steps/env.py").write_text(include_name + ALEMBIC_ENV)
    Path("steps/versions/a.py").write_text(f"from alembic import op\nrevision, down_revision = 'a', None\n{upgrade}")
    shell("alembic upgrade head; alembic check")
    psql(blocks("Send from any language")[0])
    assert "up to date" in shell('procession migrate "$DATABASE"')


def full_disk() -> None:
    server, records = os.environ["PROCESSION_POSTGRES"], 32_000
    with ExitStack() as stack:
        volume, space = stack.enter_context(tempfile.TemporaryDirectory()), f"small_{uuid.uuid4().hex}"
        shell(f"mount -t tmpfs -o size=200m tmpfs {volume}; chown nobody {volume}")
        stack.callback(shell, f"umount --lazy {volume}")
        psql(f"CREATE TABLESPACE {space} LOCATION '{volume}'", server)
        stack.callback(psql, f"DROP TABLESPACE {space}", server)
        stack.callback(psql, f"DROP DATABASE {use_new_database(options=f'TABLESPACE {space}')} (FORCE)", server)
        shell(blocks("Set up without Rust")[0].splitlines()[-1])
        psql(f"""SELECT count(procession_send_record('orders', n % 100, rpad(n::TEXT, 1875)))
            FROM generate_series(1, {records}) n""")
        # The files of a new database are sparse until then.
        psql("CHECKPOINT")
        Path(volume, "other").write_bytes(bytes(shutil.disk_usage(volume).free - 50_000_000))
        with sidecar(blocks("Set up without Rust")[1]) as bodies:
            until("some records arrive", lambda: len(bodies) > 0)
            assert psql("SELECT EXISTS (SELECT FROM procession_log_staged)") == "t", "the backlog has fitted"
            shell('procession retention "$DATABASE?log=orders" --retain-bytes 1MiB')
            until("all records arrive", lambda: len(bodies) >= records, seconds=600)
        expected = sorted(range(1, records + 1), key=lambda n: n % 100)
        assert sorted(map(int, bodies), key=lambda n: n % 100) == expected


@contextmanager
def sidecar(command: str) -> Iterator[list[bytes]]:
    """Runs the command beside a service, and yields the bodies that the service has received."""
    bodies: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response_only(204)
            self.end_headers()

    class Service(ThreadingHTTPServer):
        request_queue_size = 256

    with Service(("127.0.0.1", 0), Handler) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        os.environ["SERVICE"] = f"http://127.0.0.1:{service.server_port}/"
        with subprocess.Popen(["bash", "-c", f"exec {command}"]) as process:
            try:
                yield bodies
            finally:
                process.terminate()
        service.shutdown()
    assert process.returncode == 0


def blocks(heading: str) -> list[str]:
    return re.findall(r"```\w+\n(.*?)```", GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0], re.DOTALL)


def use_new_database(variable: str = "DATABASE", options: str = "") -> str:
    """Puts its URL in the environment, and returns its name."""
    server, name = os.environ["PROCESSION_POSTGRES"], f"guide_{uuid.uuid4().hex}"
    psql(f"CREATE DATABASE {name} {options}", server)
    os.environ[variable] = f"{server.rpartition('/')[0]}/{name}"
    return name


def psql(sql: str, url: str = "") -> str:
    return subprocess.check_output(["psql", "-qAtX", url or os.environ["DATABASE"], "-c", sql], text=True).strip()


def shell(commands: str) -> str:
    return subprocess.check_output(["bash", "-eo", "pipefail", "-c", commands], text=True).strip()


def until(what: str, holds: Callable[[], bool], seconds: int = 60) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out: {what}")
        time.sleep(0.2)


if __name__ == "__main__":
    main()
