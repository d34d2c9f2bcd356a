"""Passes the permit events, of which 1 % are bad, from Kafka through `Bulk::window` into one file per call.

production  `subscribe_for_production`, which has a timeout, a circuit breaker and an overflow topic
plain       `subscribe` with a park policy, whose progress must fit into 4 KiB of offset metadata

No event may be lost or reordered, and exactly the bad keys are parked.
"""

import json
import random
import signal

import pytest
from harness.effects import compare, permit_events
from harness.processes import Process, wait_until
from harness.run import Run

KILLS = 3
FORMS = [pytest.param("production", marks=pytest.mark.ci), "plain"]
# A call takes a while after its write, so that kills and rebalances meet running calls.
WINDOW = ["--records=500", "--window-ms=1000", "--delay-ms=30"]

Event = tuple[str, str, int]


@pytest.mark.parametrize("form", FORMS)
def test_only_kills_repeat_records(run: Run, rng: random.Random, kills: int, form: str) -> None:
    archive = Archive(run, form, rng)
    step = len(archive.events) // (kills + 4)
    members = [archive.member(*WINDOW)]
    archive.send_until_a_write(step, members)
    members.append(archive.member(*WINDOW))
    archive.send_until_a_write(step, members)
    members[1].printed("(partition assigned)")
    archive.send_until_a_write(step, members)
    assert members[0].stop(signal.SIGINT) == 0, "expected a clean shutdown"
    members[0].start()
    # A repeat would come before the newer records of its partition.
    wait_until(lambda: set(archive.effects()) >= set(archive.good()), "the events that were sent")
    archive.judge_files(may_repeat=False)

    for number in range(kills):
        archive.send_until_a_write(step, members)
        for victim in [members, [rng.choice(members)]][number % 2]:
            assert victim.kill()
            victim.start()
    archive.send_until_a_write(len(archive.events), members)
    for member in members:
        # One that was just restarted may not handle the signal yet.
        assert member.stop(signal.SIGINT) in (0, -signal.SIGINT), "expected a clean shutdown"
    archive.member(*WINDOW, "--until-end").ended()
    archive.judge_files(may_repeat=True)
    archive.judge_parked()


@pytest.mark.parametrize("form", ["production", "plain"])
def test_a_window_that_would_not_fit_stays_within_the_budget(run: Run, rng: random.Random, form: str) -> None:
    archive = Archive(run, form, rng, padding=4000)
    archive.send(len(archive.events))
    budget = 4 << 20
    member = archive.member("--records=100000", "--window-ms=3600000", f"--budget-bytes={budget}", "--until-end")
    held = int(member.ended().printed(r"held_max=(\d+)"))
    print(f"held_max={held}")
    assert held * archive.padding <= budget, "expected the payloads in memory to fit into the budget"
    archive.judge_files(may_repeat=False)
    archive.judge_parked()


class Archive:
    def __init__(self, run: Run, form: str, rng: random.Random, padding: int = 0) -> None:
        self.run, self.padding = run, padding
        self.name = run.kafka.new_topic(4, *(["-parked"] if form == "plain" else []))
        self.log, self.parked = run.kafka.log(self.name), run.kafka.log(f"{self.name}-parked")
        self.options = ["--park", self.parked] if form == "plain" else []
        self.folder = run.new_folder()
        rows = permit_events()
        bad = set(rng.sample(range(len(rows)), len(rows) // 100))
        self.events = [(case, "" if n in bad else step, n) for n, (case, step, _) in enumerate(rows)]
        self.sent = 0

    def member(self, *options: str) -> Process:
        program = self.run.example("window_files")
        return self.run.start([program, self.log, self.name, str(self.folder), *self.options, *options])

    def send(self, count: int) -> None:
        events = self.events[self.sent : self.sent + count]
        self.sent += len(events)
        rows = ({"case": case, "step": step, "number": n, "padding": "x" * self.padding} for case, step, n in events)
        self.run.cli("send", self.log, "--key", "case", given="".join(json.dumps(row) + "\n" for row in rows))

    def send_until_a_write(self, count: int, members: list[Process]) -> None:
        """Returns at the first file with one of these events, so that the next disturbance meets the others."""
        first = self.sent
        self.send(count)

        def has_written() -> bool:
            assert all(it.is_running() for it in members), "expected the members to keep running"
            return any(number >= first for _, _, number in self.effects())

        wait_until(has_written, f"a file with an event from {first} on", poll_s=0.1)

    def effects(self) -> list[Event]:
        lines = (line for file in sorted(self.folder.glob("*.jsonl")) for line in file.read_text().splitlines())
        return [(row["case"], row["step"], row["number"]) for row in map(json.loads, lines)]

    def good(self) -> list[Event]:
        """Each key's events that were sent, up to its first bad one."""
        good, bad_keys = list[Event](), set[str]()
        for event in self.events[: self.sent]:
            if not event[1]:
                bad_keys.add(event[0])
            if event[0] not in bad_keys:
                good.append(event)
        return good

    def judge_files(self, may_repeat: bool) -> None:
        effects = self.effects()
        first = list(dict.fromkeys(effects))
        (lost, surplus, reordered), repeats = compare(self.good(), first), len(effects) - len(first)
        files = len(list(self.folder.glob("*.jsonl")))
        print(f"written={len(first)} files={files} repeats={repeats} lost={lost} reordered={reordered}")
        assert (lost, surplus, reordered) == (0, 0, 0), "expected each key's events in order, up to its first bad one"
        assert may_repeat or repeats == 0, "expected repeats only after kills"

    def judge_parked(self) -> None:
        listing = self.run.cli("parked", "list", "--log", self.parked, "--json")
        parked = {row["key"]: row["letters"] for row in map(json.loads, listing.lines())}
        print(f"parked={sum(parked.values())} parked_keys={len(parked)}")
        bad_keys = {case for case, step, _ in self.events if not step}
        assert parked.keys() == bad_keys, f"expected the bad keys to be parked: {parked.keys() ^ bad_keys}"
        assert len(self.good()) + sum(parked.values()) == len(self.events), "expected every other event to be parked"
