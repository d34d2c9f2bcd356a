"""The permit events keep their order while Kafka's own tool grows their topic from 4 to 6 to 9 partitions.

Three CLI members push to one service, which is slower than the producers. The Java producer keeps the first count
throughout, and takes turns with a librdkafka one that knows the present count.
"""

import json
import subprocess
import threading
import time
import zlib
from collections import Counter
from itertools import batched
from pathlib import Path

import pytest
from confluent_kafka import Producer
from harness.effects import permit_events
from harness.histories import ordercheck
from harness.processes import wait_until
from harness.tools import PROGRAMS, java, maven_install

KILLS = 4
COUNTS = (4, 6, 9)
# The records of one producer's turn.
TURN = 200
TIMEOUT_S = 240


@pytest.mark.ci
def test_the_permits_keep_their_order_through_two_growths(run, built, rng, kills):
    topic = run.kafka.new_topic(COUNTS[0])
    log, service = run.kafka.log(topic), Service()
    run.serve(service.answer)
    tools = maven_install(run.folder, f"org.apache.kafka:kafka-tools:{run.kafka.variable('VERSION')}")

    def start():
        return run.consumer(log, topic, "-Xsession.timeout.ms=4000", "-Xheartbeat.interval.ms=500", "--concurrency=16")

    members = [start()]
    wait_until(lambda: f"{topic}-parked" in run.kafka.topics(), "the park topic")
    members += [start(), start()]
    send_with_java = start_java(run, topic)
    events = [service.expect(case, activity) for case, activity, _ in permit_events()]
    turns = list(batched(events, TURN, strict=False))
    killed_after = rng.sample(range(len(turns) // 3, len(turns)), kills)
    count, lags = COUNTS[0], []
    for number, turn in enumerate(turns):
        if count < (wanted := COUNTS[len(COUNTS) * number // len(turns)]):
            wait_until(service.parked, "a parked key")
            alter = ["--bootstrap-server", run.kafka.brokers, "--alter", "--topic", topic, "--partitions", str(wanted)]
            run.start(java(tools, "org.apache.kafka.tools.TopicCommand", *alter)).ended()
            count = wanted
        if number % 2:
            send_with_librdkafka(run, topic, turn)
        else:
            send_with_java(turn)
        lags.append(number * TURN - len(service.done))
        if number in killed_after:
            victim = members.pop(rng.randrange(len(members)))
            assert victim.is_running(), victim.summary()
            victim.kill()
            members.append(start())
        # The next producer's timestamps must be later.
        time.sleep(0.2)

    service.is_slow = False
    healthy = sum(not is_broken(case) for case, _ in events)
    wait_until(lambda: len(service.done) >= healthy, "the healthy cases, before any redrive", TIMEOUT_S)
    service.is_fixed = True

    def is_finished():
        assert all(member.is_running() for member in members), "expected the members to keep running"
        # It fails once nothing is parked.
        run.start([run.binary, "parked", "redrive", "--log", run.kafka.log(f"{topic}-parked"), "--all"]).wait()
        return len(service.done) == len(events)

    wait_until(is_finished, "the parked cases", TIMEOUT_S, poll_s=3)
    check = ordercheck(run, built, service.history())
    print(f"kills={kills} parked={len(service.parked())} lag={max(lags)}\n{check.text()}")
    check.ended()
    assert max(lags) > 5 * TURN, "expected the members to lag"


def is_broken(case):
    return zlib.crc32(case.encode()) % 20 == 0


class Service:
    """Records what it sees as the history of one partition, whose offsets are the order of the sends."""

    def __init__(self):
        self.is_slow, self.is_fixed = True, False
        self.done = set()
        self._sent, self._refused = Counter(), set()
        self._lines, self._lock = [], threading.Lock()

    def expect(self, case, activity):
        """Returns the key and the payload to send."""
        offset = len(self._lines)
        self._lines.append({"e": "stored", "o": offset, "g": case, "seq": self._sent[case]})
        self._sent[case] += 1
        return case, json.dumps({"offset": offset, "activity": activity})

    def answer(self, request):
        turn = {"o": json.loads(request.body)["offset"], "g": request.key, "m": "service", "ep": 1}
        is_refused = is_broken(request.key) and not self.is_fixed
        self._note(e="begin", **turn)
        time.sleep(0.15 if self.is_slow else 0)
        self._note(e="end", v="permanent" if is_refused else "ok", **turn)
        if is_refused:
            self._refused.add(request.key)
            return 422
        self.done.add(turn["o"])
        return 204

    def parked(self):
        return self._refused

    def history(self):
        with self._lock:
            return [line | {"t": ticket} for ticket, line in enumerate([*self._lines, {"e": "finish"}], 1)]

    def _note(self, **line):
        with self._lock:
            self._lines.append(line)


def start_java(run, topic):
    """Returns a function that sends records, and waits until they are stored."""
    command = java(Path(run.kafka.variable("LIBS")), str(PROGRAMS / "Lines.java"), run.kafka.brokers, topic)
    pipe = subprocess.PIPE
    producer = run.stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))
    run.stack.callback(producer.kill)

    def send(records):
        print(*(f"{key}\t{payload}" for key, payload in records), "", sep="\n", file=producer.stdin, flush=True)
        assert producer.stdout.readline() == "\n", "the Java producer has failed"

    return send


def send_with_librdkafka(run, topic, records):
    settings = {"bootstrap.servers": run.kafka.brokers, "enable.idempotence": True, "partitioner": "murmur2_random"}
    producer = Producer(settings)
    for key, payload in records:
        producer.produce(topic, key=key, value=payload)
    assert producer.flush(TIMEOUT_S) == 0
