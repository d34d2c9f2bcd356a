"""Fills a Kafka topic with confluent-kafka, reads it with the wrap_topic example, and checks the example's output.

Each process has its own output file. Without exact repeats, each file must have every key's records in topic order.
No file may be empty, and no record may be missing from all of them.
"""

import csv
import random
import re
import signal
import time
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.effects import compare, permit_events
from harness.processes import Process, wait_until
from harness.run import Run
from harness.servers import unique

pytestmark = pytest.mark.ci

KILLS = 3
PARTITIONS, RECORDS, KEYS = 6, 20_000, 500
TIMEOUT_S = 180
OPTIONS = {"chains": [], "slots": ["--executor", "slots"], "stream": ["--stream"]}

Record = tuple[bytes, bytes]


@pytest.fixture
def protocol(pytestconfig: pytest.Config) -> list[str]:
    """The example's options for the group protocol."""
    options = ["--protocol", pytestconfig.option.protocol]
    if pytestconfig.option.protocol != "consumer":
        # The group then notices a killed member soon. The brokers of scripts/kafka allow it.
        options += ["--set", "session.timeout.ms=2000", "--set", "heartbeat.interval.ms=400"]
    return options


@pytest.mark.parametrize("form", ["chains", "slots"])
def test_kills_keep_the_order(run: Run, rng: random.Random, kills: int, protocol: list[str], form: str) -> None:
    group = Group(run, random_records(rng), [*protocol, "--concurrency", "32", *OPTIONS[form]], work_ms=20)
    for _ in range(kills):
        # At least half of the topic is left for the last run.
        count = group.effects("a") + rng.randrange(RECORDS // kills // 2)
        member = group.start("a")
        group.wait_for(count, "a", member)
        member.kill()
        print(f"kill at {group.effects('a')} effects")
    group.finish("a")


def test_members_that_join_and_leave_keep_the_order(run: Run, rng: random.Random, protocol: list[str]) -> None:
    group = Group(run, random_records(rng), [*protocol, "--concurrency", "32"], work_ms=20)
    running: dict[str, Process] = {}
    deadline, moves = time.monotonic() + TIMEOUT_S, 0
    while sum(map(group.effects, "ab")) < RECORDS and time.monotonic() < deadline:
        who = rng.choice("ab")
        if running.keys() == {who}:
            who = "b" if who == "a" else "a"
        if who in running:
            leave(running.pop(who))
        else:
            running[who] = group.start(who)
        moves += 1
        time.sleep(rng.uniform(0.5, 2.5))
    for member in running.values():
        leave(member)
    print(f"moves={moves}")
    group.finish("ab")


@pytest.mark.parametrize("form", ["stream", "slots"])
def test_a_rebalance_and_a_kill_keep_the_order_of_the_permits(run: Run, protocol: list[str], form: str) -> None:
    """A second process takes partitions from the first, and then the rest when that one is killed."""
    records = [(case.encode(), " ".join(event).encode()) for case, *event in permit_events()]
    group = Group(run, records, [*protocol, *OPTIONS[form]], work_ms=40)
    first = group.start("a")
    group.wait_for(1, "a", first)
    second = group.start("b")
    # On a slow machine the first may finish before the second has joined, which is no fault.
    while not group.effects("b") and (count := group.effects("a")) < len(records):
        group.wait_for(count + 1, "ab", first, second)
    first.kill()
    print(f"kill at {group.effects('a')} and {group.effects('b')} effects")
    group.wait_for(len(records), "ab", second)
    leave(second)
    group.finish("ab" if group.effects("b") else "a")


class Group:
    """A new topic with these records, and the processes `a` and `b` of one subscription."""

    def __init__(self, run: Run, records: list[Record], options: list[str], work_ms: int) -> None:
        self.run, self.records, self.work_ms = run, records, work_ms
        brokers, topic = run.kafka.brokers, unique("wrapped-")
        fill(brokers, topic, records)
        self.command = [run.example("wrap_topic"), "--brokers", brokers, "--topic", topic, "--subscription", topic]
        self.command += options

    def out(self, who: str) -> Path:
        return self.run.folder / f"{who}.csv"

    def start(self, who: str) -> Process:
        return self.run.start([*self.command, "--out", str(self.out(who)), "--work-ms", str(self.work_ms)])

    def effects(self, who: str) -> int:
        # A value that contains a line end has a quote before it.
        text = self.out(who).read_bytes() if self.out(who).exists() else b""
        return len(re.findall(rb'^[^,"]*,\d+,\d+,', text, re.MULTILINE))

    def wait_for(self, count: int, who: str, *members: Process) -> None:
        """Waits until the processes in `who` have so many effects together."""

        def has_reached() -> bool:
            assert all(it.is_running() for it in members), "expected the members to keep running"
            return sum(map(self.effects, who)) >= count

        wait_until(has_reached, f"{count} effects", TIMEOUT_S, poll_s=0.01)

    def finish(self, processes: str) -> None:
        """Handles the rest of the topic, and checks the output of the processes."""
        last = self.run.start([*self.command, "--out", str(self.out("a")), "--until-end"])
        report = last.ended(seconds=TIMEOUT_S).output.read_text()
        assert " reordered=0 " in report and " lag=0 " in report
        handled: dict[tuple[int, int], Record] = {}
        repeated = 0
        for who in processes:
            latest: dict[bytes, tuple[int, int]] = {}
            seen = set()
            with self.out(who).open(encoding="utf-8", newline="") as file:
                for name, partition, offset, value in csv.reader(file):
                    key, place = as_bytes(name), (int(partition), int(offset))
                    repeated += place in handled
                    if place not in seen:
                        seen.add(place)
                        # A key has one partition.
                        assert place >= latest.get(key, place), f"process {who} reordered {key!r}"
                        latest[key] = place
                        handled[place] = (key, as_bytes(value))
            assert seen, f"process {who} handled nothing"
        lost, never_sent, reordered = compare(self.records, [handled[place] for place in sorted(handled)])
        print(f"records={len(handled)} lost={lost} reordered={reordered} repeated={repeated}")
        assert (lost, never_sent, reordered) == (0, 0, 0)


def random_records(rng: random.Random) -> list[Record]:
    records = []
    for number in range(RECORDS):
        # Some keys are not UTF-8, and some values need quotes in CSV.
        of = rng.randrange(KEYS)
        key = b"caf\xe9-%d" % of if of % 10 == 0 else b"case-%d" % of
        records.append((key, b'%d, "said"\nshe' % number if number % 10 == 0 else b"%d" % number))
    return records


def fill(brokers: str, topic: str, records: list[Record]) -> None:
    admin = AdminClient({"bootstrap.servers": brokers})
    admin.create_topics([NewTopic(topic, PARTITIONS, 1)])[topic].result()
    errors = []
    producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True, "linger.ms": 20})
    for number, (key, value) in enumerate(records):
        producer.produce(topic, key=key, value=value, on_delivery=lambda error, _: errors.append(error))
        if number % 1000 == 0:
            producer.poll(0)
    producer.flush()
    assert not [it for it in errors if it], "records were not sent"


def leave(member: Process) -> None:
    member.send_signal(signal.SIGINT)
    member.ended(seconds=TIMEOUT_S)


def as_bytes(text: str) -> bytes:
    return re.sub(rb"\\x([0-9a-f]{2})", lambda escape: bytes.fromhex(escape[1].decode()), text.encode())
