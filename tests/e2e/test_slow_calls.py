"""Calls that take minutes or never end, under the default settings. Each case takes up to a quarter of an hour."""

import json
import random
import re
import select
import signal
import threading
import time
from collections import Counter, defaultdict

import pytest
from harness.deploys import Group
from harness.effects import permit_events
from harness.processes import Process, wait_until
from harness.run import Run
from harness.tools import ROOT
from harness.web import Request, serving

SLOW_SHARE, SLOW_S = 0.02, (40, 90)
MEMBERS, DEPLOYS = 2, 3
# A key whose call a deploy has cancelled waits for five minutes, and its next calls may be slow too.
FINISH_WITHIN_S = 900
HTTP_CONCURRENCY = 64


class Sink:
    """Stores the last event of each key at the end of its call, also if the caller has gone. It checks no token."""

    def __init__(self, seed: float) -> None:
        self._seed, self._lock = seed, threading.Lock()
        self._calls: Counter[tuple[str, int]] = Counter()
        self.running: Counter[str] = Counter()
        self.applied: defaultdict[str, list[int]] = defaultdict(list)
        self.slow = self.abandoned = self.overlaps = 0

    def call(self, request: Request) -> int:
        record = json.loads(request.body)
        key, n = record["key"], record["n"]
        with self._lock:
            self._calls[key, n] += 1
            rng = random.Random(f"{self._seed} {key} {n} {self._calls[key, n]}")
            self.overlaps += self.running[key] > 0
            self.running[key] += 1
        is_slow = rng.random() < SLOW_SHARE
        time.sleep(rng.uniform(*SLOW_S) if is_slow else 0)
        with self._lock:
            self.applied[key].append(n)
            self.running[key] -= 1
            self.slow += is_slow
            self.abandoned += request.is_closed_within(0)
        return 204

    def is_idle_after(self, events: int) -> bool:
        with self._lock:
            return len(self._calls) == events and not self.running.total()


def start_member(run: Run, group: Group, handler: str) -> Process:
    if handler == "rust":
        return run.start([run.example("readme_service"), group.log, group.name, f"127.0.0.1:{run.port}"], NO_COLOR="1")
    (run.folder / "procession.toml").write_text(group.config)
    return run.consumer(group.log, group.name, "--config=procession.toml")


@pytest.mark.ci
def test_the_rust_program_configures_its_consumer_as_the_readme_does():
    readme = (ROOT / "README.md").read_text().split("```")[1]
    program = (ROOT / "tools/programs/readme_service.rs").read_text()
    [line] = re.findall(r"^ *(builder\..*)$", readme, re.MULTILINE)
    assert line in program
    assert re.search(r'let builder = log\.subscribe_for_production\("billing"\)\.await\?;', readme)


@pytest.mark.parametrize("handler", ["rust", "http"])
@pytest.mark.parametrize("kind", ["cooperative", "postgres"])
def test_every_key_ends_in_its_last_state_through_rolling_deploys(run, rng, kind, handler):
    group, events, sink = Group(run, kind), permit_events(), Sink(rng.random())
    run.stack.enter_context(serving(run.port, sink.call))
    members, steps = [start_member(run, group, handler) for _ in range(MEMBERS)], MEMBERS * DEPLOYS
    since = time.monotonic()
    for step in range(steps):
        for case, activity, _ in events[len(events) * step // steps : len(events) * (step + 1) // steps]:
            group.send(case, activity=activity)
        members.append(start_member(run, group, handler))
        # The old member stops before or after its slow calls have become overdue.
        time.sleep(rng.uniform(10, 40))
        members[step].send_signal(signal.SIGTERM)
    for old in members[:steps]:
        # The CLI reports the calls that its shutdown has cancelled with exit code 1.
        assert old.wait() == 0 or "will run again" in old.errors(), old.summary()
    wait_until(lambda: sink.is_idle_after(len(events)), "a call for every event", FINISH_WITHIN_S, poll_s=1)
    group.wait_for_commits(FINISH_WITHIN_S)
    for member in members[steps:]:
        assert member.stop() == 0, member.summary()

    repeats = sum(map(len, sink.applied.values())) - len(events)
    print(f"slow={sink.slow} abandoned={sink.abandoned} {repeats=} seconds={time.monotonic() - since:.0f}")
    counts = Counter(case for case, *_ in events)
    wrong = {key: sink.applied[key] for key, count in counts.items() if sink.applied[key][-1] != count - 1}
    assert not wrong, "these keys did not end with their last event"
    assert sink.overlaps == 0 and sink.is_idle_after(len(events))
    assert sink.abandoned > 0, "no deploy has cancelled a call"


def test_healthy_keys_run_on_few_connections_while_a_quarter_of_the_keys_hang(run):
    """More keys hang than there may be connections."""
    keys = [f"{'healthy' if number % 4 else 'hung'}-{number}" for number in range(10 * HTTP_CONCURRENCY)]
    healthy = [key for key in keys if key.startswith("healthy")]
    lock, connections, counts, hung, done = threading.Lock(), set(), [], Counter(), Counter()
    used = set()

    def is_open(connection):
        poll = select.poll()
        try:
            poll.register(connection, select.POLLRDHUP)
        except ValueError:
            return False  # The server has closed it.
        return not poll.poll(0)

    def call(request):
        is_hung = request.key.startswith("hung")
        with lock:
            used.add(request.connection)
            connections.add(request.connection)
            connections.intersection_update(list(filter(is_open, connections)))
            counts.append(len(connections))
            (hung if is_hung else done)[request.key] += 1
        if is_hung:
            request.is_closed_within(FINISH_WITHIN_S)
        return 204

    group = Group(run, "postgres")
    run.stack.enter_context(serving(run.port, call, keep_alive=True))
    start_member(run, group, "http")

    def run_round(sent, within_s):
        since, wanted = time.monotonic(), done.total() + len(healthy)
        for key in sent:
            group.send(key)
        wait_until(lambda: done.total() == wanted, "a call for each healthy key", within_s)
        return round(time.monotonic() - since, 1)

    # The first round has to find the hung keys. The others last until the CLI has replaced its connections.
    first_s, later_s = run_round(keys, 200), []
    while sum(later_s) < 40:
        later_s.append(run_round(healthy, 20))
    print(f"{first_s=} longest_later_s={max(later_s)} hung={len(hung)} connections_max={max(counts)} used={len(used)}")
    assert len(hung) > 2 * HTTP_CONCURRENCY and max(hung.values()) == 1
    assert max(counts) <= 2 * HTTP_CONCURRENCY
