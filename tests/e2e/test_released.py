"""Processes of each release keep working beside those of this tree.

A release is built from the git history, below target/released. A folder given with --old must have its `procession`,
and in `examples/` its SQL programs from tests/compat/generate.
"""

import json
import shutil
import signal
import sqlite3
import subprocess
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.deploys import TOKEN, Group
from harness.processes import Process, wait_until
from harness.run import BACKENDS, Run
from harness.tools import ROOT, TARGET, build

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


@dataclass(frozen=True)
class Release:
    backends: tuple[str, ...]
    # The folder of procession-sql, and the programs in tests/compat/generate that are built as its examples.
    sql_crate: str
    sql_programs: tuple[str, ...]
    # Whether it has the setting `hand_over_after`.
    hands_over: bool = False


RELEASES = {
    "6162ec9": Release(("file", "kafka"), "adapters/sql", ("sql_fixture",)),
    "1160061": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
    "92ecc21": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
    "7b546798": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
    "7b192494": Release(("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture")),
    "83fa783e": Release(
        ("file", "kafka", "postgres"), "extensions/sql", ("sql_fixture", "timers_fixture"), hands_over=True
    ),
}


@pytest.fixture(scope="module")
def old(pytestconfig: pytest.Config, release: str) -> Path:
    """The release's build. The next release replaces it, so the tests are ordered by release."""
    return pytestconfig.option.old or build_release(release)


@pytest.fixture(scope="module", params=RELEASES)
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def shared(run: Run, release: str, backend: str) -> Shared:
    if backend not in RELEASES[release].backends:
        pytest.skip("the release does not have this backend")
    return Shared(run, backend)


@pytest.mark.parametrize("first", ["old", "new"])
@pytest.mark.parametrize("backend", BACKENDS)
def test_both_versions_share_a_log(shared: Shared, old: Path, built: Path, first: str) -> None:
    """Each sends, consumes, parks, redrives and discards, and the first is killed."""
    shared.check(*((old, built) if first == "old" else (built, old)))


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
def test_hand_over_after_is_turned_on_after_an_upgrade_and_off_before_a_downgrade(
    run: Run, release: str, old: Path, kind: str
) -> None:
    """Four rolling deploys beside slow turns. The downgrade begins as soon as docs/upgrading.md allows it."""
    if release != "7b192494":
        pytest.skip("only the last release without the setting is deployed")
    group = Group(run, kind, old / "procession")
    group.send_quick_records()
    members = [group.start(name, "http", None, old / "procession") for name in "abc"]

    def deploy(hand_over_ms: int | None, cli: Path | None, last_slow_s: int = 5) -> None:
        for index, (member, slow_s) in enumerate(zip(members, [5, 5, last_slow_s], strict=True)):
            members[index] = group.start(member.name, "http", hand_over_ms, cli).wait_for_work()
            group.start_slow_turns(slow_s)
            member.process.send_signal(signal.SIGTERM)

    def statuses() -> list[dict]:
        run.environment["PROCESSION_ADMIN_TOKEN"] = TOKEN
        return [json.loads(run.cli("admin", "--url", it.admin, "status", "--json").lines()[0]) for it in members]

    def may_downgrade() -> bool:
        if any(it.process.is_running() for it in group.members if it not in members):
            return False
        current = statuses()
        # A handover is in no member's status until its partition has a new owner.
        owned = {it["partition"] for status in current for it in status["partitions"]}
        return len(owned) == group.partitions and not any(status["handed_over"] for status in current)

    for member in members:
        member.wait_for_work()
    deploy(None, None)
    for member in group.members[: -len(members)]:
        member.process.ended()
    deploy(2000, None)
    deploy(None, None, last_slow_s=20)
    wait_until(lambda: any(it["handed_over"] for it in statuses()), "a handover in a status", poll_s=0.5)
    wait_until(may_downgrade, "the end of all handovers", poll_s=0.5)
    deploy(None, old / "procession")
    outcome = group.finish()
    print(outcome)
    assert (outcome.repeats, outcome.overlaps, outcome.overtakes) == (0, 0, 0)


@pytest.mark.parametrize("kind", ["postgres", "cooperative", "consumer"])
def test_turns_are_handed_over_in_an_upgrade_and_in_a_downgrade(run: Run, release: str, old: Path, kind: str) -> None:
    """Each version takes over partitions whose turns still run on the other."""
    if not RELEASES[release].hands_over:
        pytest.skip("the release does not have hand_over_after")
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


def test_a_release_uses_migrated_sqlite_tables(run: Run, release: str, old: Path) -> None:
    with closing(sqlite3.connect(run.folder / "app.db")) as connection:
        for file in migrations("sqlite"):
            connection.executescript(file.read_text())
    for program in RELEASES[release].sql_programs:
        run.start([str(old / "examples" / program), f"sqlite://{run.folder}/app.db"]).ended()


def test_a_release_uses_migrated_postgres_tables(run: Run, release: str, old: Path) -> None:
    url = run.postgres.new_database()
    files = [*migrations("postgres"), *sorted((ROOT / "backends/postgres/migrations").glob("*.sql"))]
    run.postgres.psql(url=url, options=["--single-transaction", *(f"--file={file}" for file in files)])
    for program in RELEASES[release].sql_programs:
        run.start([str(old / "examples" / program), url]).ended()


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
    for crate in target.glob("debug/build/procession*"):
        shutil.rmtree(crate)
    selection = [f"--features=cli,{','.join(release.backends)}", *(f"--example={it}" for it in release.sql_programs)]
    return build("--workspace", *selection, tree=tree, target=target)


class Shared:
    """One log and its park log, which two versions use at once."""

    def __init__(self, run: Run, backend: str) -> None:
        self.run, self.folder = run, run.folder
        self.log, self.park = "orders", "parked"
        self.options: list[str] = []
        self.sent = 0
        if backend == "kafka":
            topics = run.kafka.new_topic(8), run.kafka.new_topic(1)
            self.log, self.park = map(run.kafka.log, topics)
            self.options = ["-X", "session.timeout.ms=10000", "-X", "heartbeat.interval.ms=500"]
        elif backend == "postgres":
            # The first version creates the tables. If that is the release, they are upgraded while it consumes.
            url = run.postgres.new_database()
            self.log, self.park = (f"{url}?log={name}" for name in (self.log, self.park))
        (self.folder / "effects").touch()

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
            command = ["redrive"] if index < 6 else ["discard", "--yes"]
            self.cli((first, second)[index % 2], "parked", *command, "--log", self.park, key)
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
            "LETTER": json.loads(self.cli(tool, "parked", "list", "--log", self.park, "--json"))["place"],
            "PARTITION": str(unread["partition"]),
            "OFFSET": str(unread["offset"]),
        }

    def send(self, tool: Path) -> None:
        rows = "".join(json.dumps({"key": key, "n": self.sent}) + "\n" for key in KEYS)
        self.cli(tool, "send", self.log, "--key=key", given=rows)
        self.sent += 1

    def consume(self, tool: Path, member: str) -> Process:
        command = [str(tool / "procession"), "consume", self.log, "--subscription", self.log[-6:]]
        command += ["--park", self.park, "--exec", HANDLER, *self.options]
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
        return self.run.start([str(tool / "procession"), *arguments], given).ended().output.read_text()


def migrations(database: str) -> list[Path]:
    return sorted((ROOT / "extensions/sql/migrations" / database).glob("*.sql"))
