"""The members of one subscription with slow turns, which a test starts and stops while records arrive."""

import itertools
import json
import subprocess
import threading
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .processes import Process, wait_until
from .run import Run
from .servers import unique
from .web import Request, serving

# The client properties of each kind of Kafka member. The only other kind is "postgres".
PROPERTIES = {
    "cooperative": [],
    "consumer": ["group.protocol=consumer"],
    "eager": ["partition.assignment.strategy=range"],
    "static": ["group.instance.id={name}", "session.timeout.ms=20000"],
}
QUICK_KEYS, QUICK_PER_S = 40, 10
# Enough for a slow turn in every partition, and few enough to leave places for the quick records.
SLOW_KEYS = 20
TOKEN = "0123456789abcdef0123456789abcdef"


@dataclass
class Turn:
    member: "Member"
    record: dict[str, Any]
    # On the machine's monotonic clock, in seconds.
    begun: float
    ended: float | None = None


class Member:
    """`handler` is "http" for the CLI with a service of its own, or "rust" for the program `slow_turns`."""

    def __init__(self, group: "Group", name: str, handler: str, hand_over_ms: int | None, cli: str) -> None:
        run = group.run
        self.name, self.id, self.admin = name, unique(f"{name}-"), run.free_address()
        self.history = run.folder / f"{self.id}.jsonl"
        self._served: list[Turn] = []
        self.killed_at: float | None = None
        options = [group.log, "--subscription", group.name, "--member-name", self.id]
        options += [f"-X{it.format(name=name)}" for it in group.properties]
        if handler == "rust":
            command = [run.example("slow_turns"), *options, f"--history={self.history}"]
            command += [f"--hand-over-after-ms={hand_over_ms}"]
        else:
            port, config = run.free_port(), run.folder / f"{self.id}.toml"
            run.stack.enter_context(serving(port, self._work))
            setting = f'hand_over_after = "{hand_over_ms}ms"\n' if hand_over_ms else ""
            config.write_text(setting + group.config)
            command = [cli, "consume", *options, f"--config={config}", "--timeout=8m", "--drain-within=8m"]
            command += [f"--http=http://127.0.0.1:{port}/", f"--admin={self.admin}"]
        self.process: Process = run.start(command, PROCESSION_ADMIN_TOKEN=TOKEN)
        self._prints_turns = handler == "rust"

    def _work(self, request: Request) -> int:
        turn = Turn(self, json.loads(request.body), time.monotonic())
        self._served.append(turn)
        time.sleep(turn.record["work_s"])
        turn.ended = time.monotonic()
        return 204

    def kill(self) -> None:
        if self.process.kill():
            self.killed_at = time.monotonic()

    def turns(self) -> list[Turn]:
        if not self._prints_turns:
            return list(self._served)
        turns: list[Turn] = []
        latest = {}
        for line in self.process.output.read_text().split("\n")[:-1]:
            event, nanoseconds, payload = line.split(" ", 2)
            if event == "begin":
                latest[payload] = Turn(self, json.loads(payload), int(nanoseconds) / 1e9)
                turns.append(latest[payload])
            else:
                latest[payload].ended = int(nanoseconds) / 1e9
        return turns

    def wait_for_work(self) -> "Member":
        wait_until(lambda: self.turns() or not self.process.is_running(), f"a turn on {self.id}", poll_s=0.2)
        assert self.process.is_running(), self.process.summary()
        return self


@dataclass(frozen=True)
class Outcome:
    repeats: int
    overlaps: int
    # Turns that began before an earlier record of their key had finished.
    overtakes: int
    longest_quick_delay_s: float


class Group:
    """`kind` is "postgres" or a key of `PROPERTIES`. `cli` creates the logs."""

    def __init__(self, run: Run, kind: str, cli: Path | None = None) -> None:
        self.run, self.is_kafka = run, kind != "postgres"
        self.properties = list(PROPERTIES.get(kind, []))
        self.partitions = 6 if self.is_kafka else 8
        self.members: list[Member] = []
        self._sent: Counter[str] = Counter()
        self._lock, self._quiet = threading.Lock(), threading.Event()
        program = str(cli or run.binary)
        if self.is_kafka:
            self.name = run.kafka.new_topic(self.partitions)
            self.log = run.kafka.log(self.name)
        else:
            self.name, self._database = "billing", run.postgres.new_database()
            self.log = f"{self._database}?log=orders"
            run.start([program, "create", self.log, f"--partitions={self.partitions}"]).ended()
        self.config = run.start([program, "init", self.log, "--subscription", self.name]).ended().output.read_text()
        command = [program, "send", self.log, "--key=key"]
        self._sender = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, bufsize=0)
        run.stack.enter_context(self._sender)
        run.stack.callback(self._sender.kill)

    def start(self, name: str, handler: str, hand_over_ms: int | None = 2000, cli: Path | None = None) -> Member:
        self.members.append(Member(self, name, handler, hand_over_ms, str(cli or self.run.binary)))
        return self.members[-1]

    def send(self, key: str, work_s: float = 0, **fields: object) -> None:
        assert self._sender.stdin
        with self._lock:
            record = {"key": key, "n": self._sent[key], "work_s": work_s, "sent": time.monotonic(), **fields}
            self._sender.stdin.write(json.dumps(record).encode() + b"\n")
            self._sent[key] += 1

    def send_quick_records(self) -> None:
        """Sends until `finish`."""

        def send() -> None:
            numbers = itertools.count()
            while not self._quiet.wait(1 / QUICK_PER_S):
                self.send(f"quick-{next(numbers) % QUICK_KEYS}")

        thread = threading.Thread(target=send)
        thread.start()
        self.run.stack.callback(thread.join)
        self.run.stack.callback(self._quiet.set)

    def start_slow_turns(self, work_s: float) -> None:
        """Returns when all have begun. Each has a new key, and a record behind it that must wait."""
        keys = {f"slow-{len(self._sent) + number}" for number in range(SLOW_KEYS)}
        for key in keys:
            self.send(key, work_s)
            self.send(key)
        wait_until(lambda: keys <= {it.record["key"] for it in self.turns()}, "the slow turns", poll_s=0.2)

    def turns(self) -> list[Turn]:
        return sorted((turn for member in self.members for turn in member.turns()), key=lambda turn: turn.begun)

    def running(self) -> list[Turn]:
        """The slow turns that have not ended."""
        return [it for it in self.turns() if it.record["work_s"] and not it.ended and not it.member.killed_at]

    def finish(self, since: float = 0, seconds: float = 120) -> Outcome:
        """Waits for all records and for the removal of all handovers, and stops the members.

        The delay is that of the quick records that were sent after the time `since`.
        """

        def wait_for(prefix: str) -> None:
            counts = self._sent.copy()
            sent = {(key, n) for key in counts if key.startswith(prefix) for n in range(counts[key])}
            wait_until(
                lambda: sent <= {(it.record["key"], it.record["n"]) for it in self.turns() if it.ended},
                "the end of all records", seconds, poll_s=1,
            )

        wait_for("slow")
        self._quiet.set()
        wait_for("")
        wait_until(lambda: not self.handovers(), "the removal of all handovers", poll_s=1)
        for member in self.members:
            assert member.killed_at or member.process.stop() == 0, member.process.summary()
        assert not self.handovers()
        return judge(self.turns(), since)

    def handovers(self) -> list[str]:
        """The names of the handovers in the stored controls."""
        if self.is_kafka:
            rows = map(json.loads, self.run.cli("cat", f"{self.log}-controls", "--json").lines())
            values = {row["key"].partition(" ")[2]: row.get("payload") for row in rows}
            names = [name for name, value in values.items() if value]
        else:
            query = "SELECT jsonb_object_keys(controls) FROM procession_log_controls"
            names = self.run.postgres.psql(query, url=self._database)
        return [name for name in names if name.startswith("turns ")]


def judge(turns: list[Turn], since: float) -> Outcome:
    """Uses only what the handlers saw. `turns` are in the order of their starts."""
    by_key: defaultdict[str, list[Turn]] = defaultdict(list)
    repeats = overlaps = overtakes = 0
    delays = [0.0]
    for turn in turns:
        earlier, n = by_key[turn.record["key"]], turn.record["n"]
        repeats += any(it.record["n"] == n for it in earlier)
        overlaps += any(turn.begun < (it.ended or it.member.killed_at or float("inf")) for it in earlier)
        overtakes += n > 0 and not any(it.record["n"] == n - 1 and it.ended for it in earlier)
        if turn.record["key"].startswith("quick") and turn.record["sent"] > since:
            delays.append(turn.begun - turn.record["sent"])
        earlier.append(turn)
    return Outcome(repeats, overlaps, overtakes, round(max(delays), 1))
