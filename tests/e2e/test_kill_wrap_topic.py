#!/usr/bin/env python3
"""Fills a Kafka topic with another client, reads it with the wrap_topic example, and checks the example's output.

First the example is killed with SIGKILL at random points and restarted. Then two processes of one subscription join
and leave, each with its own output file. Without exact repeats, each file must have every key's records in topic
order. No file may be empty, and no record may be missing from all of them.

Then the permit events go through the stream and through default Slots with a 40 ms handler, each with a kill and a
rebalance.

    scripts/kafka run -- scripts/kill-wrap-topic [--kills 5] [--records 20000] [--seed N]
                                                 [--protocol cooperative|eager|consumer] [--debug]

The client is confluent-kafka, in a virtual environment under target/. If it cannot be installed, the script says so
and uses procession's producer.

Last line: kills=10 moves=... records=... lost=0 reordered=0 repeated=...
The exit code is 1 if a check fails.
"""

import argparse
import csv
import os
import pickle
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from kills import PERMITS, TARGET, build, compare, fail, new_parser, permit_events, seeded, variable

FEATURES = "kafka,slots,tokio"
PARTITIONS = 6
TIMEOUT_S = 180
COUNTS = ["kills", "moves", "records", "lost", "reordered", "repeated"]
SYNTHETIC = ["--concurrency", "32"]
OPTIONS = {
    "chains": SYNTHETIC,
    "slots": [*SYNTHETIC, "--executor", "slots"],
    "pair": SYNTHETIC,
    "permits-stream": ["--stream"],
    "permits-slots": ["--executor", "slots"],
}

Record = tuple[bytes, bytes]

FILL = """
import pickle, sys
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
brokers, topic, partitions, records = pickle.load(sys.stdin.buffer)
admin = AdminClient({"bootstrap.servers": brokers})
admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result()
refused = []
producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True, "linger.ms": 20,
                     "on_delivery": lambda error, _: error and refused.append(error)})
for number, (key, value) in enumerate(records):
    producer.produce(topic, key=key, value=value)
    if number % 1000 == 0:
        producer.poll(0)
producer.flush()
sys.exit(f"not sent: {refused[0]}" if refused else 0)
"""


class Run:
    """The processes of one subscription. `counts` has the COUNTS, and the other failures as `failed`."""

    def __init__(self, args: argparse.Namespace, topic: str, name: str, folder: str, records: list[Record]) -> None:
        self.name, self.folder, self.records = name, folder, records
        self.counts: Counter[str] = Counter()
        self.command = [args.binary, "--brokers", args.brokers, "--topic", topic, "--subscription", f"{topic}-{name}"]
        self.command += ["--protocol", args.protocol, *OPTIONS[name]]
        self.work_ms = 40 if name.startswith("permits") else 20
        if args.protocol != "consumer":
            # The group then notices a killed member soon. The brokers of scripts/kafka allow it.
            self.command += ["--set", "session.timeout.ms=2000", "--set", "heartbeat.interval.ms=400"]

    def out(self, who: str) -> Path:
        return Path(self.folder, f"{self.name}-{who}.csv")

    def start(self, who: str, output: int | None = None) -> subprocess.Popen[bytes]:
        command = [*self.command, "--out", self.out(who), "--work-ms", str(self.work_ms)]
        return subprocess.Popen(command, stdout=output, stderr=output)

    def effects(self, who: str) -> int:
        # A value that contains a line end has a quote before it.
        text = self.out(who).read_bytes() if self.out(who).exists() else b""
        return len(re.findall(rb'^[^,"]*,\d+,\d+,', text, re.MULTILINE))

    def wait_for(self, count: int, who: str, *children: subprocess.Popen[bytes]) -> None:
        """Waits until the processes in `who` have so many effects together."""
        deadline = time.monotonic() + TIMEOUT_S
        while sum(map(self.effects, who)) < count:
            codes = [child.poll() for child in children]
            if any(code is not None for code in codes) or time.monotonic() > deadline:
                for child in children:
                    child.kill()
                fail(f"{count} effects were never reached; exit codes {codes}")
            time.sleep(0.01)

    def rebalance_and_kill(self) -> None:
        """A second process takes partitions from the first, and then the rest when that one is killed."""
        first = self.start("a")
        self.wait_for(1, "a", first)
        second = self.start("b")
        # On a slow machine the first may finish before the second has joined, which is no fault.
        while not self.effects("b") and (count := self.effects("a")) < len(self.records):
            self.wait_for(count + 1, "ab", first, second)
        first.kill()
        first.wait()
        print(f"{self.name}: kill at {self.effects('a')} and {self.effects('b')} effects", flush=True)
        self.counts.update(kills=1, moves=int(self.effects("b") > 0))
        self.wait_for(len(self.records), "ab", second)
        leave(second)
        self.finish("ab" if self.effects("b") else "a")

    def kill(self, chance: random.Random, kills: int) -> None:
        for number in range(1, kills + 1):
            # At least half of the topic is left for the last run.
            count = self.effects("a") + chance.randrange(len(self.records) // kills // 2)
            child = self.start("a")
            self.wait_for(count, "a", child)
            child.kill()
            child.wait()
            self.counts["kills"] += 1
            print(f"{self.name}: kill {number} at {self.effects('a')} effects", flush=True)
        self.finish("a")

    def join_and_leave(self, chance: random.Random) -> None:
        running: dict[str, subprocess.Popen[bytes]] = {}
        deadline = time.monotonic() + TIMEOUT_S
        while sum(map(self.effects, "ab")) < len(self.records) and time.monotonic() < deadline:
            who = chance.choice("ab")
            if running.keys() == {who}:
                who = "b" if who == "a" else "a"
            if who in running:
                leave(running.pop(who))
            else:
                running[who] = self.start(who, subprocess.DEVNULL)
            self.counts["moves"] += 1
            time.sleep(chance.uniform(0.5, 2.5))
        for child in running.values():
            leave(child)
        self.finish("ab")

    def finish(self, processes: str) -> None:
        """Handles the rest of the topic, and checks the output of the processes."""
        command = [*self.command, "--out", self.out("a"), "--until-end"]
        last = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=False)
        print(f"{self.name}: {last.stdout.strip()}", flush=True)
        self.counts["failed"] += last.returncode != 0 or " reordered=0 " not in last.stdout or " lag=0 " not in last.stdout
        handled: dict[tuple[int, int], Record] = {}
        for who in processes:
            latest: dict[bytes, tuple[int, int]] = {}
            seen = set()
            with self.out(who).open(encoding="utf-8", newline="") as file:
                for name, partition, offset, value in csv.reader(file):
                    key, place = as_bytes(name), (int(partition), int(offset))
                    self.counts["repeated"] += place in handled
                    if place not in seen:
                        seen.add(place)
                        # A key has one partition.
                        latest[key] = max(place, latest.get(key, place))
                        self.counts["reordered"] += place < latest[key]
                        handled[place] = (key, as_bytes(value))
            if not seen:
                print(f"{self.out(who).name} is empty")
                self.counts["failed"] += 1
        lost, surplus, reordered = compare(self.records, [handled[place] for place in sorted(handled)])
        if surplus:
            print(f"{surplus} records were never sent")
        self.counts.update(records=len(handled), lost=lost, reordered=reordered, failed=surplus)


def main() -> None:
    args = arguments()
    args.brokers = variable("PROCESSION_KAFKA")
    chance = seeded(args.seed)
    topic = f"kill-wrap-topic-{os.getpid()}-{args.seed}"
    args.binary = args.binary or build("wrap_topic", FEATURES, args.debug)
    python = None if args.own_producer else python_with_client()
    records = fill(topic, chance, python, args)
    total: Counter[str] = Counter()
    with tempfile.TemporaryDirectory(prefix="kill-wrap-topic-") as folder:
        runs = [Run(args, topic, name, folder, records) for name in ["chains", "slots", "pair"]]
        if python:
            permits = [(case.encode(), " ".join(event).encode()) for case, *event in permit_events(PERMITS)]
            send(python, args.brokers, f"{topic}-permits", permits)
            runs += [Run(args, f"{topic}-permits", it, folder, permits) for it in ["permits-stream", "permits-slots"]]
        for run in runs:
            if run.name == "pair":
                run.join_and_leave(chance)
            elif run.name.startswith("permits"):
                run.rebalance_and_kill()
            else:
                run.kill(chance, args.kills)
            print(" ", *(f"{count}={run.counts[count]}" for count in COUNTS), flush=True)
            total += run.counts
    print(*(f"{count}={total[count]}" for count in COUNTS))
    sys.exit(1 if total["failed"] or total["lost"] or total["reordered"] else 0)


def arguments() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("--binary", help="the built example (default: build it)")
    parser.add_argument("--debug", action="store_true", help="build without optimisation")
    parser.add_argument("--kills", type=int, default=5, help="per executor")
    parser.add_argument("--records", type=int, default=20_000)
    parser.add_argument("--keys", type=int, default=500)
    parser.add_argument("--protocol", default="cooperative", choices=["cooperative", "eager", "consumer"])
    parser.add_argument("--own-producer", action="store_true", help="fill the topic with procession's producer")
    return parser.parse_args()


def fill(topic: str, chance: random.Random, python: str | None, args: argparse.Namespace) -> list[Record]:
    """Fills the topic, and returns its records."""
    if python is None:
        print("filled by procession's producer instead of confluent-kafka; skipping the permit events", flush=True)
        # Each run sends three events for each of 100 orders.
        runs = max(args.records // 300, 1)
        command = [build("either_backend", FEATURES, args.debug), f"kafka://{args.brokers}/{topic}"]
        for _ in range(runs):
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        return [(b"order-%d" % order, event) for order in range(100) for event in [b"placed", b"paid", b"shipped"]] * runs
    records = []
    for number in range(args.records):
        # Some keys are not UTF-8, and some values need quotes in CSV.
        of = chance.randrange(args.keys)
        key = b"caf\xe9-%d" % of if of % 10 == 0 else b"case-%d" % of
        records.append((key, b'%d, "said"\nshe' % number if number % 10 == 0 else b"%d" % number))
    send(python, args.brokers, topic, records)
    return records


def send(python: str, brokers: str, topic: str, records: list[Record]) -> None:
    subprocess.run([python, "-c", FILL], input=pickle.dumps((brokers, topic, PARTITIONS, records)), check=True)
    print(f"filled by confluent-kafka: {len(records)} records of {len(dict(records))} keys", flush=True)


def python_with_client() -> str | None:
    """A Python interpreter that has confluent-kafka."""

    def succeeds(*command: str) -> bool:
        return os.path.exists(command[0]) and subprocess.run(command, capture_output=True, check=False).returncode == 0

    folder = f"{TARGET}/kafka-client"
    python = f"{folder}/bin/python"
    for candidate in [sys.executable, python]:
        if succeeds(candidate, "-c", "import confluent_kafka"):
            return candidate
    created = succeeds(sys.executable, "-m", "venv", folder)
    return python if created and succeeds(python, "-m", "pip", "install", "confluent-kafka") else None


def leave(child: subprocess.Popen[bytes]) -> None:
    child.send_signal(signal.SIGINT)
    if child.wait(timeout=TIMEOUT_S) != 0:
        fail(f"a process exited with code {child.returncode} after SIGINT")


def as_bytes(text: str) -> bytes:
    return re.sub(rb"\\x([0-9a-f]{2})", lambda escape: bytes.fromhex(escape[1].decode()), text.encode())


if __name__ == "__main__":
    main()
