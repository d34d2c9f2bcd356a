#!/usr/bin/env python3
"""Checks that processes of each release keep working beside those of this tree.

    scripts/postgres run -- scripts/kafka run -- scripts/check-released [--release COMMIT]

Both share a log and its park log, with either starting first: a file log, a Kafka consumer group and, if the release
has them, logs in PostgreSQL. Each sends, consumes, parks, redrives and discards, and the first is killed. The release's
inbox, outbox, version checks and timers then use a database that this tree has migrated, also for logs.

Each command that writes is also the first of this tree to open logs that the release has written.

A release is built from the git history, below target/released. A folder given with --old must have its `procession`,
and in `examples/` its SQL programs from tests/compat/generate.

Last line: checks=N   Exit code 1 if a record is lost or reordered, or a command fails.
"""

import argparse
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PATIENCE_SECONDS = 120
KEYS = [f"key{n}" for n in range(16)]
# Fails for the keys that have a file. Otherwise it appends the consumer's name and the record to `effects`.
HANDLER = '[ ! -e "fail-$PROCESSION_KEY" ] || exit 65; echo "$MEMBER $(cat)" >>effects'
# Upper-case words stand for the data. Key `key0` is parked, and LETTER is its first record in the park log.
WRITES = (
    "send LOG --key=key --file=row",
    "consume LOG --subscription NAME --until-end --park PARK",
    "seek LOG --subscription NAME --to=latest --execute",
    "skip LOG --subscription NAME --partition PARTITION --offset OFFSET --execute",
    "parked redrive --log PARK key0",
    "parked redrive --log PARK --newest key0",
    "parked discard --log PARK --yes key0",
    "parked release --log PARK key0",
    "parked skip --log PARK LETTER",
    "parked supersede --log PARK LETTER --payload={}",
    "dead redrive --log PARK key1",
    "dead discard --log PARK --yes key1",
)
# Kafka's own tools do these. It grows only a drained topic.
WRITES_EXCEPT_KAFKA = (
    "create LOG",
    "migrate DATABASE",
    "remove-subscription LOG --subscription NAME --execute",
    "resize LOG --partitions=16",
    "retention LOG --retain-for=7d",
)
CREATE_TOPICS = """
import java.util.*;
import org.apache.kafka.clients.admin.*;
class Create { public static void main(String[] args) throws Exception {
  try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", args[0]))) {
    admin.createTopics(List.of(new NewTopic(args[1], 8, (short) 1), new NewTopic(args[2], 1, (short) 1))).all().get();
} } }
"""


@dataclass(frozen=True)
class Release:
    backends: tuple[str, ...]
    # The folder of procession-sql, and the programs in tests/compat/generate that are built as its examples.
    sql_crate: str
    sql_programs: tuple[str, ...]


RELEASES = {
    "6162ec9": Release(("file", "kafka"), "adapters/sql", ("sql_fixture",)),
    "1160061": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
    "92ecc21": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
    "7b546798": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--release", choices=RELEASES, help="check only this release")
    parser.add_argument("--old", type=Path, help="that release's debug folder, instead of building it")
    parser.add_argument("--new", type=Path, help="this tree's debug folder, instead of building it")
    args = parser.parse_args()
    if args.old and not args.release:
        parser.error("--old needs --release")
    # With an example, the dependencies get the features of the test build, and are not built again.
    new = (args.new or build(ROOT, TARGET, ("file", "kafka", "postgres"), ("permits",))).resolve()
    checks = 0
    for name in [args.release] if args.release else RELEASES:
        checks += check_release(name, (args.old or build_release(name)).resolve(), new)
    print(f"checks={checks}")
    return 0


def check_release(name: str, old: Path, new: Path) -> int:
    """Returns the number of checks."""
    release, checks = RELEASES[name], 0
    for backend in release.backends:
        for label, first, second in (("old", old, new), ("new", new, old)):
            with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
                Shared(Path(folder), backend, stack).check(first, second)
            checks += 1
            print(f"ok: {name}, {backend}, {label} first", flush=True)
        checks += check_writes(backend, old, new)
        print(f"ok: {name}, {backend}, commands that write", flush=True)
    for database, check in (("sqlite", check_sqlite), ("postgres", check_postgres)):
        check([old / "examples" / program for program in release.sql_programs])
        checks += 1
        print(f"ok: {name}, tables in {database}", flush=True)
    return checks


def check_writes(backend: str, old: Path, new: Path) -> int:
    """Returns the number of checks. Each has new data, because the first write upgrades it."""
    commands = WRITES if backend == "kafka" else WRITES + WRITES_EXCEPT_KAFKA
    selected = [it for it in commands if backend == "postgres" or "DATABASE" not in it]
    for command in selected:
        with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
            shared = Shared(Path(folder), backend, stack)
            values = shared.fill(old)
            shared.run(new / "procession", *(values.get(word, word) for word in command.split()))
    return len(selected)


def build_release(name: str) -> Path:
    release, target = RELEASES[name], TARGET / "released"
    tree = target / name
    if not tree.exists():
        tree.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", name], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=tree, check=True)
    examples = tree / release.sql_crate / "examples"
    examples.mkdir(exist_ok=True)
    for program in release.sql_programs:
        shutil.copy(ROOT / f"tests/compat/generate/{program}.rs", examples)
    # The releases share their compiled dependencies. Cargo could take the crates of one for those of another.
    for fingerprint in target.glob("debug/.fingerprint/procession*"):
        shutil.rmtree(fingerprint)
    return build(tree, target, release.backends, release.sql_programs)


def build(tree: Path, target: Path, backends: tuple[str, ...], examples: tuple[str, ...]) -> Path:
    command = ["cargo", "build", "--quiet", "--workspace", "--bin=procession", f"--target-dir={target}"]
    command += [f"--features=cli,{','.join(backends)}", *(f"--example={name}" for name in examples)]
    subprocess.run(command, cwd=tree, check=True)
    return target / "debug"


class Shared:
    """One log and its park log, which two versions use at once."""

    def __init__(self, folder: Path, backend: str, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack
        self.log, self.park = "orders", "parked"
        self.options: list[str] = []
        self.sent = 0
        if backend == "kafka":
            brokers = os.environ["PROCESSION_KAFKA"]
            topics = [f"{name}-{uuid.uuid4().hex}" for name in (self.log, self.park)]
            (folder / "Create.java").write_text(CREATE_TOPICS)
            libraries = os.environ["PROCESSION_KAFKA_LIBS"] + "/*"
            self.run("java", "-cp", libraries, "Create.java", brokers, *topics)
            self.log, self.park = (f"kafka://{brokers}/{topic}" for topic in topics)
            self.options = ["-X", "session.timeout.ms=10000", "-X", "heartbeat.interval.ms=500"]
        elif backend == "postgres":
            # The first version creates the tables. If that is the release, they are upgraded while it consumes.
            url = create_database()
            self.log, self.park = (f"{url}?log={name}" for name in (self.log, self.park))
        (folder / "effects").touch()

    def check(self, first: Path, second: Path) -> None:
        self.send(first)
        victim = self.consume(first, "first")
        self.wait("the first member", lambda: self.has_finished(KEYS))
        survivor = self.consume(second, "second")
        while not any(member == "second" for member, _, _ in self.effects()):
            if self.sent > 200:
                sys.exit("the second member got no partition")
            self.send(second)
            self.wait("both members", lambda: self.has_finished(KEYS))

        # Each version redrives and discards keys that either may have parked.
        healthy, failing = KEYS[:4], KEYS[4:]
        for key in failing:
            (self.folder / f"fail-{key}").touch()
        dropped = {(key, self.sent + n) for key in failing[6:] for n in (0, 1)}
        self.send(first)
        self.send(second)
        for tool in (first, second):
            self.wait_for_parked(tool, 2 * len(failing))
        self.wait("the healthy keys", lambda: self.has_finished(healthy))
        for index, key in enumerate(failing):
            (self.folder / f"fail-{key}").unlink()
            command = ["redrive"] if index < 6 else ["discard", "--yes"]
            self.run((first, second)[index % 2] / "procession", "parked", *command, "--log", self.park, key)
        self.wait_for_parked(second, 0)
        self.send(first)
        self.wait("the redrives", lambda: self.has_finished(KEYS))

        victim.kill()
        self.send(second)
        self.wait("the takeover", lambda: self.has_finished(KEYS))
        survivor.send_signal(signal.SIGTERM)
        if survivor.wait(PATIENCE_SECONDS):
            sys.exit("the second member did not shut down cleanly")
        for key in KEYS:
            # The kill repeats records, so only first runs are compared.
            ran = list(dict.fromkeys(n for _, of, n in self.effects() if of == key))
            expected = [n for n in range(self.sent) if (key, n) not in dropped]
            if ran != expected:
                sys.exit(f"{key} ran {ran} instead of {expected}")

    def fill(self, tool: Path) -> dict[str, str]:
        """Leaves a parked key, a dead letter and unread records. Returns the values for `WRITES`."""
        cli, name = tool / "procession", self.log[-6:]
        for key in KEYS[:2]:
            (self.folder / f"fail-{key}").touch()
        (self.folder / "row").write_text('{"key": "key2"}')
        self.send(tool)
        self.run(cli, "consume", self.log, "--subscription", name, "--until-end", "--park", self.park, "--exec", HANDLER)
        self.run(cli, "parked", "release", "--log", self.park, "key1")
        self.send(tool)
        unread = json.loads(self.run(cli, "cat", self.log, "--key=key2", "--json").splitlines()[-1])
        return {
            "LOG": self.log,
            "PARK": self.park,
            "NAME": name,
            "DATABASE": self.log.partition("?")[0],
            "LETTER": json.loads(self.run(cli, "parked", "list", "--log", self.park, "--json"))["place"],
            "PARTITION": str(unread["partition"]),
            "OFFSET": str(unread["offset"]),
        }

    def send(self, tool: Path) -> None:
        rows = "".join(json.dumps({"key": key, "n": self.sent}) + "\n" for key in KEYS)
        self.run(tool / "procession", "send", self.log, "--key=key", stdin=rows)
        self.sent += 1

    def consume(self, tool: Path, member: str) -> subprocess.Popen[bytes]:
        command = [str(tool / "procession"), "consume", self.log, "--subscription", self.log[-6:]]
        command += ["--park", self.park, "--exec", HANDLER, *self.options]
        environment = {**os.environ, "MEMBER": member}
        process = subprocess.Popen(command, cwd=self.folder, env=environment, stderr=subprocess.DEVNULL)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def effects(self) -> list[tuple[str, str, int]]:
        lines = [line.split(" ", 1) for line in (self.folder / "effects").read_text().split("\n")[:-1]]
        return [(member, json.loads(row)["key"], json.loads(row)["n"]) for member, row in lines]

    def has_finished(self, keys: list[str]) -> bool:
        return set(keys) <= {key for _, key, n in self.effects() if n == self.sent - 1}

    def wait_for_parked(self, tool: Path, records: int) -> None:
        def count() -> int:
            command = [str(tool / "procession"), "parked", "list", "--json", "--log", self.park]
            listed = subprocess.run(command, cwd=self.folder, capture_output=True, check=False)
            return sum(json.loads(line)["letters"] for line in listed.stdout.splitlines())

        self.wait(f"{records} parked records", lambda: count() == records)

    def wait(self, what: str, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not is_done():
            if time.monotonic() > deadline:
                sys.exit(f"timed out waiting for {what} on {self.log}")
            time.sleep(0.2)

    def run(self, *command: str | Path, stdin: str = "") -> str:
        done = subprocess.run(
            command, cwd=self.folder, input=stdin, text=True, capture_output=True, check=False
        )
        if done.returncode:
            sys.exit(f"{command} failed: {done.stderr}")
        return done.stdout


def migrations(database: str) -> list[Path]:
    return sorted((ROOT / "extensions/sql/migrations" / database).glob("*.sql"))


def check_sqlite(programs: list[Path]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        with closing(sqlite3.connect(f"{folder}/app.db")) as connection:
            for file in migrations("sqlite"):
                connection.executescript(file.read_text())
        for program in programs:
            subprocess.run([program, f"sqlite://{folder}/app.db"], check=True)


def check_postgres(programs: list[Path]) -> None:
    url = create_database()
    files = [*migrations("postgres"), *sorted((ROOT / "backends/postgres/migrations").glob("*.sql"))]
    psql(url, "--single-transaction", *(f"--file={file}" for file in files))
    for program in programs:
        subprocess.run([program, url], check=True)


def create_database() -> str:
    """Returns the URL of a new, empty database."""
    server, name = os.environ["PROCESSION_POSTGRES"], f"released_{uuid.uuid4().hex}"
    psql(server, f"--command=CREATE DATABASE {name}")
    return f"{server.rpartition('/')[0]}/{name}"


def psql(url: str, *arguments: str) -> None:
    command = ["psql", "--quiet", "--set=ON_ERROR_STOP=1", url, *arguments]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    sys.exit(main())
