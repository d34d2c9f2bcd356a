"""Processes of the previous release keep working beside those of this tree, as in a rolling deploy.

The release is built from the git history, below target/released. A folder given with --old must have its `procession`,
and in `examples/` the SQL programs from tests/compat/generate.
"""

import itertools
import json
import re
import shutil
import signal
import sqlite3
import subprocess
import time
import tomllib
from contextlib import closing
from pathlib import Path

import pytest
from harness.deploys import Group
from harness.processes import Process, wait_until
from harness.run import BACKENDS, Run
from harness.tools import ROOT, TARGET, build

PREVIOUS = tomllib.loads((ROOT / "tests/compat/previous-release.toml").read_text())["commit"]
# The programs in tests/compat/generate that are built as examples of the release's procession-sql.
SQL_PROGRAMS = ("sql_fixture", "timers_fixture")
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
    "parked redrive --log PARK --newest --execute key0",
    "parked discard --log PARK --execute key0",
    "parked release --log PARK key0",
    "parked skip --log PARK --execute LETTER",
    "parked supersede --log PARK LETTER --payload={}",
    "dead redrive --log PARK key1",
    "dead discard --log PARK --execute key1",
    "remove-subscription LOG --subscription NAME --park PARK --execute",
)
# Kafka's own tools do these. It grows only a topic that the release has drained.
WRITES_EXCEPT_KAFKA = (
    "create LOG",
    "migrate DATABASE",
    "resize LOG --partitions=16",
    "retention LOG --retain-for=7d",
)


@pytest.fixture(scope="module")
def old(pytestconfig: pytest.Config) -> Path:
    """The folder with the release's programs."""
    return pytestconfig.option.old or build_release()


@pytest.fixture
def shared(run: Run, backend: str) -> Shared:
    return Shared(run, backend)


@pytest.mark.parametrize("settings", ["park", "init"])
@pytest.mark.parametrize("first", ["old", "new"])
@pytest.mark.parametrize("backend", ["postgres", "kafka"])
def test_both_versions_share_a_log(shared: Shared, old: Path, built: Path, first: str, settings: str) -> None:
    """Each sends, consumes, parks, redrives and discards, and the first is killed."""
    if settings == "init":
        shared.init(old)
    shared.check(*((old, built) if first == "old" else (built, old)))


@pytest.mark.parametrize("settings", ["park", "init"])
@pytest.mark.parametrize("first", ["old", "new"])
def test_the_versions_take_turns_on_a_folder(run: Run, old: Path, built: Path, first: str, settings: str) -> None:
    """One is refused while the other runs, and then continues with its progress and its parked key."""
    shared = Shared(run, "file")
    if settings == "init":
        shared.init(old)
    shared.check_in_turn(*((old, built) if first == "old" else (built, old)))


@pytest.mark.parametrize(
    ("backend", "command"),
    [
        (backend, command)
        for backend in BACKENDS
        for command in (WRITES if backend == "kafka" else WRITES + WRITES_EXCEPT_KAFKA)
        if backend == "postgres" or "DATABASE" not in command
    ],
)
def test_a_command_writes_to_the_logs_of_a_release(shared: Shared, old: Path, built: Path, command: str) -> None:
    """Each command has new data, because the first write upgrades it."""
    values = shared.fill(old)
    shared.cli(built, *(values.get(word, word) for word in command.split()))


@pytest.mark.parametrize("kind", ["postgres", "cooperative", "consumer"])
def test_turns_are_handed_over_in_an_upgrade_and_in_a_downgrade(run: Run, old: Path, kind: str) -> None:
    """Each version takes over partitions whose turns still run on the other."""
    group = Group(run, kind, old / "procession")
    group.send_quick_records()
    member = group.start("old", "http", cli=old / "procession").wait_for_work()
    for name, cli in (("new", None), ("old", old / "procession")):
        group.start_slow_turns(30)
        successor = group.start(name, "http", cli=cli).wait_for_work()
        member.process.send_signal(signal.SIGTERM)
        # The successor's first turn can be in a partition without a slow turn, which moves before the handovers.
        wait_until(group.handovers, "a handover", poll_s=0.5)
        member.process.ended()
        member = successor
    outcome = group.finish()
    print(outcome)
    assert (outcome.repeats, outcome.overlaps, outcome.overtakes) == (0, 0, 0)


@pytest.mark.parametrize("is_rolling", [False, True])
def test_a_topic_grows_in_order_after_an_upgrade(run: Run, old: Path, is_rolling: bool) -> None:
    """It grows after a rolling deploy, or before this version has ever run. The release then takes over again."""
    topic, keys = run.kafka.new_topic(4), 100
    log, send_numbers = run.kafka.log(topic), itertools.count()
    (run.folder / "procession.toml").write_text(
        run.start([str(old / "procession"), "init", log, "--subscription", topic]).ended().output.read_text()
    )
    accepted = run.serve(lambda _: time.sleep(0.2) or 204)

    def start(cli: str) -> Process:
        options = ["--subscription", topic, "--config=procession.toml", f"--http=http://127.0.0.1:{run.port}/"]
        return run.start([cli, "consume", log, *options])

    def send(rounds: int) -> None:
        rows = [f"key{key},{number}" for number in itertools.islice(send_numbers, rounds) for key in range(keys)]
        run.cli("send", log, "--key=key", given="\n".join(["key,number", *rows]))

    def stop_after(rounds: int, member: Process) -> None:
        wait_until(lambda: len(accepted) >= rounds * keys, f"{rounds} records of each key")
        member.send_signal(signal.SIGTERM)
        member.ended()

    send(1)
    first = start(str(old / "procession"))
    second = start(run.binary) if is_rolling else None
    wait_until(lambda: not second or run.kafka.describe_group(topic).members == 2, "both members")
    stop_after(1, first)
    send(10)
    run.kafka.grow(topic, 6)
    send(5)
    stop_after(16, second or start(run.binary))
    send(1)
    stop_after(17, start(str(old / "procession")))
    for key in range(keys):
        numbers = [int(json.loads(request.body)["number"]) for request in accepted if request.key == f"key{key}"]
        assert numbers == list(range(17)), f"key{key}"


def test_a_release_uses_migrated_sqlite_tables(run: Run, old: Path) -> None:
    with closing(sqlite3.connect(run.folder / "app.db")) as connection:
        for file in migrations("sqlite"):
            connection.executescript(file.read_text())
    for program in SQL_PROGRAMS:
        run.start([str(old / "examples" / program), f"sqlite://{run.folder}/app.db"]).ended()


def test_a_release_uses_migrated_postgres_tables(run: Run, old: Path) -> None:
    url = run.postgres.new_database()
    files = [*migrations("postgres"), *sorted((ROOT / "backends/postgres/migrations").glob("*.sql"))]
    run.postgres.psql(url=url, options=["--single-transaction", *(f"--file={file}" for file in files)])
    for program in SQL_PROGRAMS:
        run.start([str(old / "examples" / program), url]).ended()


def build_release() -> Path:
    tree = TARGET / "released" / PREVIOUS
    if not tree.exists():
        tree.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", PREVIOUS], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=tree, check=True)
    examples = tree / "extensions/sql/examples"
    examples.mkdir(exist_ok=True)
    for program in SQL_PROGRAMS:
        shutil.copy(ROOT / f"tests/compat/generate/{program}.rs", examples)
    selection = ["--features=cli,kafka,postgres", *(f"--example={program}" for program in SQL_PROGRAMS)]
    return build("--workspace", *selection, tree=tree, target=tree / "target")


class Shared:
    """One log and its park log, which two versions use at once."""

    def __init__(self, run: Run, backend: str) -> None:
        self.run, self.folder = run, run.folder
        self.log, self.park = "orders", "parked"
        self.options: list[str] = []
        self.is_configured = False
        self.sent = 0
        if backend == "kafka":
            topics = run.kafka.new_topic(8), run.kafka.new_topic(1, "-parked") + "-parked"
            self.log, self.park = map(run.kafka.log, topics)
            self.options = ["-X", "session.timeout.ms=10000", "-X", "heartbeat.interval.ms=500"]
        elif backend == "postgres":
            # The first version creates the tables. If that is the release, they are upgraded while it consumes.
            url = run.postgres.new_database()
            self.log, self.park = (f"{url}?log={name}" for name in (self.log, self.park))
        (self.folder / "effects").touch()

    def init(self, tool: Path) -> None:
        """From now on, the members use the file that this version prints, and the logs that it creates."""
        name = self.log[-6:]
        command = [str(tool / "procession"), "init", self.log, "--subscription", name]
        printed = subprocess.run(command, cwd=self.folder, stdout=subprocess.PIPE, check=True).stdout
        (self.folder / "procession.toml").write_bytes(printed)
        self.park = re.sub(r"[^/=]*$", f"{name}-parked", self.log, count=1)
        self.is_configured = True

    def check(self, first: Path, second: Path) -> None:
        self.send(first)
        victim = self.consume(first, "first")
        wait_until(lambda: self.has_finished(KEYS), "the first member")
        survivor = self.consume(second, "second")
        while not any(member == "second" for member, _, _ in self.effects()):
            assert self.sent <= 200, "the second member got no partition"
            self.send(second)
            wait_until(lambda: self.has_finished(KEYS), "both members")

        # Each version redrives and discards keys that either may have parked.
        healthy, failing = KEYS[:4], KEYS[4:]
        for key in failing:
            (self.folder / f"fail-{key}").touch()
        dropped = {(key, self.sent + n) for key in failing[6:] for n in (0, 1)}
        self.send(first)
        self.send(second)
        for tool in (first, second):
            self.wait_for_parked(tool, 2 * len(failing))
        wait_until(lambda: self.has_finished(healthy), "the healthy keys")
        for index, key in enumerate(failing):
            (self.folder / f"fail-{key}").unlink()
            tool = (first, second)[index % 2]
            confirm = "--execute" if "--execute" in self.cli(tool, "parked", "discard", "--help") else "--yes"
            command = ["redrive"] if index < 6 else ["discard", confirm]
            self.cli(tool, "parked", *command, "--log", self.park, key)
        self.wait_for_parked(second, 0)
        self.send(first)
        wait_until(lambda: self.has_finished(KEYS), "the redrives")

        victim.kill()
        self.send(second)
        wait_until(lambda: self.has_finished(KEYS), "the takeover")
        assert survivor.stop() == 0, "the second member did not shut down cleanly"
        for key in KEYS:
            # The kill repeats records, so only first runs are compared.
            ran = list(dict.fromkeys(n for _, of, n in self.effects() if of == key))
            expected = [n for n in range(self.sent) if (key, n) not in dropped]
            assert ran == expected, f"{key} ran {ran} instead of {expected}"

    def check_in_turn(self, first: Path, second: Path) -> None:
        failing, *healthy = KEYS
        (self.folder / f"fail-{failing}").touch()
        self.send(first)
        member = self.consume(first, "first")
        wait_until(lambda: self.has_finished(healthy), "the first member")
        self.wait_for_parked(first, 1)
        command = [str(second / "procession"), "send", self.log, "--key=key"]
        refused = subprocess.run(command, cwd=self.folder, input=b"key\nkey1\n", capture_output=True, check=False)
        assert refused.returncode == 1
        assert b"use the same release" in refused.stderr, refused.stderr
        assert member.stop() == 0, "the first member did not shut down cleanly"

        (self.folder / f"fail-{failing}").unlink()
        self.send(second)
        self.cli(second, "parked", "redrive", "--log", self.park, failing)
        member = self.consume(second, "second")
        wait_until(lambda: self.has_finished(KEYS), "the second member")
        assert member.stop() == 0, "the second member did not shut down cleanly"
        for key in KEYS:
            assert [n for _, of, n in self.effects() if of == key] == [0, 1], key

    def fill(self, tool: Path) -> dict[str, str]:
        """Leaves a parked key, a dead letter and unread records. Returns the values for `WRITES`."""
        name = self.log[-6:]
        for key in KEYS[:2]:
            (self.folder / f"fail-{key}").touch()
        (self.folder / "row").write_text('{"key": "key2"}')
        self.send(tool)
        self.cli(
            tool, "consume", self.log, "--subscription", name, "--until-end", "--park", self.park, "--exec", HANDLER
        )
        self.cli(tool, "parked", "release", "--log", self.park, "key1")
        self.send(tool)
        unread = json.loads(self.cli(tool, "cat", self.log, "--key=key2", "--json").splitlines()[-1])
        return {
            "LOG": self.log,
            "PARK": self.park,
            "NAME": name,
            "DATABASE": self.log.partition("?")[0],
            "LETTER": json.loads(self.cli(tool, "parked", "list", "--log", self.park, "--json"))["id"],
            "PARTITION": str(unread["partition"]),
            "OFFSET": str(unread["offset"]),
        }

    def send(self, tool: Path) -> None:
        rows = "".join(json.dumps({"key": key, "n": self.sent}) + "\n" for key in KEYS)
        self.cli(tool, "send", self.log, "--key=key", given=rows)
        self.sent += 1

    def consume(self, tool: Path, member: str) -> Process:
        command = [str(tool / "procession"), "consume", self.log, "--subscription", self.log[-6:]]
        command += ["--config", "procession.toml"] if self.is_configured else ["--park", self.park]
        command += ["--exec", HANDLER, *self.options]
        return self.run.start(command, MEMBER=member)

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

        wait_until(lambda: count() == records, f"{records} parked records")

    def cli(self, tool: Path, *arguments: str, given: str = "") -> str:
        process = self.run.start([str(tool / "procession"), *arguments], given)
        # Since version 0.2, a run to the end that parks a record has its own exit code.
        has_parked = process.wait() == 3 and "--until-end" in arguments
        return process.ended(3 if has_parked else 0).output.read_text()


def migrations(database: str) -> list[Path]:
    return sorted((ROOT / "extensions/sql/migrations" / database).glob("*.sql"))
