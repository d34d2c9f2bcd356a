#!/usr/bin/env python3
"""Runs the procedures of docs/recovery.md, as they are printed there, with the Python receiver of docs/http.md.

    scripts/check-recovery [--binary CLI] CHECK...

    file      restore a file log, only its park log, and neither
    replay    replay to the receiver
    postgres  restore a dump, under `scripts/postgres run --`
    failover  promote a synchronous standby; under `scripts/postgres run --`, whose server it replaces
    plain     go back to the Java consumer, and return; under `scripts/kafka run --`, like the next two
    takeover  take over from a consumer that has committed one of two partitions
    mirror    fail over to a MirrorMaker 2 copy in a second cluster
    election  an unclean leader election in the park topic, under `scripts/kafka run --brokers 3 --`

Needs jq, and Maven for MirrorMaker. Last line: checks=N   Exit code 1 if a check fails.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import time
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

from kills import ROOT, TARGET, compare, variable
from receivers import Process, Run, block, free_port, install

GUIDE = (ROOT / "docs/recovery.md").read_text()
GOOD, BAD = [f"good-{n}" for n in range(10)], [f"bad-{n}" for n in range(3)]
KAFKA = ROOT / "scripts/kafka"

Event = tuple[str, str]


class Shop:
    """A log, its park log and the receiver."""

    def __init__(self, run: Run, log: str, parked: str) -> None:
        self.run, self.log, self.parked = run, log, parked
        self.name = f"billing-{os.urandom(4).hex()}"
        self._sent: Counter[str] = Counter()
        run.receiver("receiver.py", block("python"))

    def send(self, keys: list[str], each: int) -> None:
        rows = ["order,step"]
        for key in keys * each:
            rows.append(f"{key},{self._sent[key]}")
            self._sent[key] += 1
        self.run.cli("send", self.log, "--key", "order", given="\n".join(rows))

    def cli(self, *arguments: str, code: int = 0) -> Process:
        return self.ended(self.run.start([self.run.binary, *arguments]), code)

    def ended(self, process: Process, code: int) -> Process:
        self.run.expect(process.wait() == code, f"exit code {code} of {process.output.name}")
        return process

    def deliver(self, *options: str, code: int = 0) -> str:
        """Pushes everything to the receiver, and returns the consumer's messages."""
        consumer = self.run.consumer(self.log, self.name, "--until-end", "--park", self.parked, *options)
        return self.ended(consumer, code).errors()

    def begin(self) -> None:
        """Delivers records of all keys, and then parks three of each bad one."""
        self.send(GOOD + BAD, 2)
        self.deliver()
        self.send(BAD, 3)
        failing = ["--exec", "false", "--attempts", "1", "--park", self.parked]
        self.cli("consume", self.log, "--subscription", self.name, "--until-end", *failing)

    def redrive(self, code: int = 0) -> str:
        return self.cli("parked", "redrive", "--log", self.parked, "--all", code=code).errors()

    def letters(self) -> int:
        """Is 0 while the park log does not exist."""
        listing = self.run.start([self.run.binary, "parked", "list", "--log", self.parked, "--json"])
        listing.wait()
        return sum(json.loads(line)["letters"] for line in listing.lines())

    def follow(self, *steps: str, **variables: str) -> None:
        """Runs commands of the guide."""
        path = f"{Path(self.run.binary).parent}:{os.environ['PATH']}"
        variables |= {"LOG": self.log, "PARKED": self.parked, "SUBSCRIPTION": self.name, "PATH": path}
        variables["URL"] = f"http://127.0.0.1:{self.run.port}/orders"
        script = "".join([*commands("Before you start"), *steps])
        self.ended(self.run.start(["bash", "-euo", "pipefail", "-c", script], **variables), 0)

    def logged(self) -> list[Event]:
        return [event(json.loads(line)["payload"]) for line in self.cli("cat", self.log, "--json").lines()]

    def received(self) -> list[Event]:
        return [event(data) for (data,) in self.run.query("SELECT data FROM events ORDER BY rowid")]

    def expect_all(self, received: list[Event], surplus: int | None) -> None:
        """`surplus` counts repeats and the records that the log has lost."""
        logged = self.logged()
        lost, found, reordered = compare(logged, received)
        print(f"records={len(logged)} lost={lost} surplus={found} reordered={reordered}")
        self.run.expect((lost, reordered) == (0, 0) and surplus in (None, found), "every record in order")

    def expect_in(self, text: str, *parts: str) -> None:
        self.run.expect(all(part in text for part in parts), f"{parts} in {text!r}")


def main() -> None:
    checks = [check_file, check_replay, check_postgres, check_failover]
    checks += [check_plain, check_takeover, check_mirror, check_election]
    by_name = {check.__name__.removeprefix("check_"): check for check in checks}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, help="the CLI; by default, a debug build")
    parser.add_argument("checks", nargs="+", metavar="CHECK", choices=by_name)
    args = parser.parse_args()
    if not args.binary:
        build = ["cargo", "build", "--quiet", "--bin", "procession", "--features", "cli,kafka,postgres"]
        subprocess.run(build, cwd=ROOT, check=True)
    install()
    for name in args.checks:
        started = time.monotonic()
        with ExitStack() as stack:
            by_name[name](Run(str((args.binary or TARGET / "debug/procession").resolve()), stack))
        print(f"{name}: ok in {time.monotonic() - started:.0f} s", flush=True)
    print(f"checks={len(args.checks)}")


def commands(heading: str, language: str = "sh") -> list[str]:
    """The code blocks of a section of the guide."""
    section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"^ *```{language}\n(.*?)^ *```$", section, re.MULTILINE | re.DOTALL)


def event(payload: str) -> Event:
    row = json.loads(payload)
    return row["order"], row["step"]


def lose_and_restore(shop: Shop, restore: str, **variables: str) -> None:
    """After the backup, three runs deliver 90 records, and one redrives."""
    for _ in range(3):
        shop.send(GOOD, 3)
        shop.deliver()
    shop.redrive()
    shop.deliver()
    shop.follow(restore, **variables)
    shop.send(GOOD + BAD, 10)
    shop.deliver()
    shop.run.expect(shop.letters() == 39, "the keys to be parked again")
    shop.redrive()
    shop.deliver()
    shop.expect_all(shop.received(), surplus=90)


def check_file(run: Run) -> None:
    shop = Shop(run, "orders", "parked")
    shop.begin()
    for log in (shop.log, shop.parked):
        shutil.copytree(run.folder / log, run.folder / "backup" / log)
    lose_and_restore(shop, *commands("Restore a file log"))

    # The park log alone goes back to letters that were redriven since.
    shutil.rmtree(run.folder / shop.parked)
    shutil.copytree(run.folder / "backup" / shop.parked, run.folder / shop.parked)
    shop.expect_in(shop.deliver(), "that log was restored")
    shop.expect_in(shop.redrive(code=1), "their log was restored")
    shop.cli("parked", "discard", "--log", shop.parked, "--all", "--yes")
    # The source alone goes back, and then grows past the letters.
    shop.begin()
    shutil.rmtree(run.folder / shop.log)
    shutil.copytree(run.folder / "backup" / shop.log, run.folder / shop.log)
    shop.expect_in(shop.redrive(code=1), "restored or truncated")
    shop.send(GOOD + BAD, 30)
    shop.expect_in(shop.redrive(code=1), "restored or truncated")
    # The source is recreated.
    shutil.rmtree(run.folder / shop.log)
    shop.send(GOOD, 1)
    shop.expect_in(shop.redrive(code=1), "was replaced")
    shop.expect_in(shop.deliver(), "was replaced")


def check_postgres(run: Run) -> None:
    server, name = variable("PROCESSION_POSTGRES"), f"shop_{os.urandom(4).hex()}"
    database = f"{server.rpartition('/')[0]}/{name}"
    shop = Shop(run, f"{database}?log=orders", f"{database}?log=parked")
    recreate = f"psql -q '{server}' -c 'DROP DATABASE IF EXISTS {name}' -c 'CREATE DATABASE {name}'\n"
    dump, restore = commands("Restore PostgreSQL")[:2]
    shop.follow(recreate)
    shop.begin()
    shop.follow(dump, DATABASE=database)
    lose_and_restore(shop, recreate + restore, DATABASE=database)


def check_failover(run: Run) -> None:
    database = variable("PROCESSION_POSTGRES")
    shop = Shop(run, f"{database}?log=orders", f"{database}?log=parked")
    names = "SELECT setting FROM pg_config WHERE name = 'BINDIR'", "SHOW data_directory", "SHOW port"
    programs, primary, port = (subprocess.check_output(["psql", "-Atc", it, database], text=True).strip() for it in names)
    standby, standby_port = f"{primary}-standby", str(free_port())

    def as_server(program: str, *arguments: str) -> None:
        command, user = [f"{programs}/{program}", *arguments], os.stat(primary).st_uid
        subprocess.run(command, user=user, cwd="/", stdout=subprocess.DEVNULL, check=True)

    as_server("pg_basebackup", "-d", database, "-D", standby, "--write-recovery-conf", "--checkpoint=fast")
    # The primary has its settings on the command line, after the program and its folder.
    settings = shlex.join(shlex.split(Path(primary, "postmaster.opts").read_text())[3:])
    start = ["-D", standby, "-l", f"{standby}/log", "-o", settings, "-o"]
    as_server("pg_ctl", "start", *start, f"-p {standby_port}")
    run.stack.callback(as_server, "pg_ctl", "stop", "-D", standby, "-m", "immediate")
    prepare, promote = commands("Fail over PostgreSQL")
    variables = {"DATABASE": database, "STANDBY": database.replace(f":{port}/", f":{standby_port}/")}
    shop.follow(prepare, **variables)
    shop.begin()
    consumer = run.consumer(shop.log, shop.name, "--park", shop.parked)
    shop.send(GOOD + BAD, 50)
    run.wait_until(lambda: len(shop.received()) > 50, "the consumer to deliver")
    as_server("pg_ctl", "stop", "-D", primary, "-m", "immediate")
    shop.follow(promote, **variables)
    as_server("pg_ctl", "restart", *start, f"-p {port}")
    shop.send(GOOD + BAD, 5)
    run.wait_until(lambda: shop.letters() == 3 * 58, "the keys to stay parked")
    shop.redrive()
    records = len(shop.logged())
    run.wait_until(lambda: len(shop.received()) >= records, "the consumer to continue")
    run.expect(consumer.stop() == 0, "a clean stop")
    shop.expect_all(shop.received(), surplus=0)


def check_replay(run: Run) -> None:
    shop = Shop(run, "orders", "parked")
    shop.begin()
    with closing(sqlite3.connect(run.folder / "events.db")) as db:
        db.executescript(*commands("Replay to a receiver", "sql"))
    run.expect(not shop.received(), "the receiver to forget its records")
    shop.follow(*commands("Replay to a receiver"))
    shop.deliver()
    shop.expect_all(shop.received(), surplus=0)


def kafka_shop(run: Run) -> tuple[Shop, str, str]:
    """Also returns the brokers and the topic. The topics are yet to be created."""
    brokers, topic = variable("PROCESSION_KAFKA"), f"orders-{os.urandom(4).hex()}"
    return Shop(run, f"kafka://{brokers}/{topic}", f"kafka://{brokers}/{topic}-parked"), brokers, topic


def check_plain(run: Run) -> None:
    shop, brokers, topic = kafka_shop(run)
    run.kafka(brokers, "create", "2", topic, f"{topic}-parked")
    shop.begin()
    # Without the procedure, an earlier redrive is cancelled and a later one is refused. Both name the same remedy.
    shop.redrive()
    shop.send(BAD, 3)
    run.expect(len(run.kafka(brokers, "consume", shop.name, topic)) == 9, "the parked records to be passed")
    remedy = re.compile(r"partition (\d+): another client .*? to offset (\d+)")
    seeks = remedy.findall(shop.redrive(code=1))
    messages = shop.deliver()
    run.expect(shop.letters() == 9 and "its redrive is cancelled" in messages, "no redrive after newer records")
    run.expect(sorted(remedy.findall(messages)) == seeks, f"the seeks {seeks} in {messages!r}")
    shop.follow(*(f"seek_back {partition} {offset}\n" for partition, offset in seeks))
    shop.deliver()
    shop.expect_all(shop.received(), surplus=0)

    shop.begin()
    shop.send(GOOD + BAD, 3)
    shop.follow(*commands("Go back to a plain Kafka consumer"))
    plain, before = [event(line) for line in run.kafka(brokers, "consume", shop.name, topic)], shop.received()
    shop.send(GOOD + BAD, 1)
    run.expect("another client" not in shop.deliver(), "no warning after the procedure")
    shop.expect_all(before + plain + shop.received()[len(before) :], surplus=0)


def check_takeover(run: Run) -> None:
    shop, brokers, topic = kafka_shop(run)
    run.kafka(brokers, "create", "2", topic, f"{topic}-parked")
    shop.send(GOOD, 10)
    end = sum(json.loads(line)["partition"] == 0 for line in shop.cli("cat", shop.log, "--json").lines())
    (run.folder / "latest.toml").write_text('start = "latest"\n')
    for seeks in (True, False):
        shop.name += "+"
        run.kafka(brokers, "commit", shop.name, topic, str(end))
        if seeks:
            shop.cli("seek", shop.log, "--subscription", shop.name, "--partition", "1", "--to", "latest", "--execute")
        messages = [line for line in shop.deliver("--config", "latest.toml").splitlines() if "partition" in line]
        run.expect(len(shop.received()) == (0 if seeks else 100 - end), "old records only without the seek")
        run.expect(len(messages) == (0 if seeks else 1), f"a warning only without the seek, but got {messages}")
    shop.expect_in(messages[0], "--partition 1 --to latest")


def check_mirror(run: Run) -> None:
    shop, brokers, topic = kafka_shop(run)
    state = ["--state", str(run.folder / "standby")]
    run.stack.callback(lambda: subprocess.run([KAFKA, "stop", *state], check=True))
    [standby] = re.findall(r"PROCESSION_KAFKA=(\S+)", subprocess.check_output([KAFKA, "start", *state], text=True))
    run.kafka(brokers, "create", "2", topic, f"{topic}-parked")
    shop.begin()
    shop.send(GOOD, 5)
    shop.deliver()
    primary = shop.log, shop.parked
    copy = f"kafka://{standby}/primary.{topic}", f"kafka://{standby}/primary.{topic}-parked"

    def has_commits() -> bool:
        plan = shop.cli("seek", shop.log, "--subscription", shop.name, "--to", "latest", "--json").lines()
        return all(json.loads(line)["from"] is not None for line in plan) and len(shop.logged()) == 85

    shop.log, shop.parked = copy
    mirror = mirror_maker(run, brokers, standby, f"{topic}.*")
    run.wait_until(lambda: shop.letters() == 9, "the copy of the letters")
    run.wait_until(has_commits, "the copy of the records and the commits")
    # Only the park topic is copied from here on, so three letters are the only copies of their records.
    mirror.stop()
    shop.log, shop.parked = primary
    shop.send(BAD, 1)
    shop.deliver()
    run.kafka(brokers, "delete", topic)
    shop.log, shop.parked = copy
    mirror = mirror_maker(run, brokers, standby, f"{topic}-parked")
    run.wait_until(lambda: shop.letters() == 12, "the copy of the last letters")
    mirror.stop()
    run.expect(len(shop.logged()) == 85, "the mirror to lack three records")

    shop.expect_in(shop.redrive(code=1), "was replaced")
    shop.expect_in(shop.deliver(code=1), "Recovering from a disaster")
    shop.follow(*commands("Fail over to a MirrorMaker 2 copy"))
    shop.send(GOOD + BAD, 1)
    shop.deliver()
    run.expect((len(shop.logged()), shop.letters()) == (101, 0), "every record in the mirror, and no letters")
    shop.expect_all(shop.received(), surplus=None)


def mirror_maker(run: Run, primary: str, standby: str, topics: str) -> Process:
    version = variable("PROCESSION_KAFKA_VERSION")
    libraries = TARGET / f"mirror-maker-{version}"
    (run.folder / "pom.xml").write_text(f"""<project><modelVersion>4.0.0</modelVersion>
        <groupId>procession</groupId><artifactId>mirror</artifactId><version>1</version><dependencies><dependency>
        <groupId>org.apache.kafka</groupId><artifactId>connect-mirror</artifactId><version>{version}</version>
        </dependency></dependencies></project>""")
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies"
    subprocess.run(["mvn", "-q", "-B", goal, f"-DoutputDirectory={libraries}"], cwd=run.folder, check=True)
    single = ["", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic."]
    single += ["offset.storage.", "status.storage.", "config.storage."]
    settings = [
        "clusters=primary,standby",
        f"primary.bootstrap.servers={primary}",
        f"standby.bootstrap.servers={standby}",
        "primary->standby.enabled=true",
        f"primary->standby.topics={topics}",
        "sync.group.offsets.enabled=true",
        *(f"{task}.interval.seconds=1" for task in ("sync.group.offsets", "emit.checkpoints")),
        *(f"{topic}replication.factor=1" for topic in single),
    ]
    (run.folder / "mirror.properties").write_text("\n".join(settings))
    main_class = "org.apache.kafka.connect.mirror.MirrorMaker"
    return run.start(["java", "-XX:TieredStopAtLevel=1", "-cp", f"{libraries}/*", main_class, "mirror.properties"])


def check_election(run: Run) -> None:
    def node(command: str, number: int) -> None:
        state = variable("PROCESSION_KAFKA_STATE")
        subprocess.run([KAFKA, command, "--node", str(number), "--state", state], check=True)

    shop, brokers, topic = kafka_shop(run)
    run.kafka(brokers, "place", "3", topic)
    run.kafka(brokers, "place", "1,2", f"{topic}-parked")
    shop.begin()
    member = run.consumer(shop.log, shop.name, "--park", shop.parked)
    shop.send(BAD, 1)
    run.wait_until(lambda: shop.letters() == 12, "letters on both replicas")
    node("halt", 2)
    shop.send(BAD, 2)
    run.wait_until(lambda: shop.letters() == 18, "letters on the leader alone")
    node("halt", 1)
    node("restart", 2)
    run.kafka(brokers, "elect", f"{topic}-parked")
    run.wait_until(lambda: shop.letters() == 12, "the loss of six letters")
    shop.expect_in(shop.ended(member, 1).errors(), "has lost its newest records")
    shop.send(BAD, 2)
    shop.expect_in(shop.redrive(code=1), "parked records are missing")
    shop.expect_in(shop.deliver(code=1), "parked records are missing")
    shop.follow(*commands("After an unclean leader election"))
    shop.deliver()
    shop.expect_all(shop.received(), surplus=0)


if __name__ == "__main__":
    main()
