"""The members of one subscription with slow turns, which a test starts and stops while records arrive."""

import itertools
import json
import re
import subprocess
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .processes import Process, wait_until
from .proxy import Proxy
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
QUICK_KEYS = tuple(f"quick-{number}" for number in range(40))
QUICK_PER_S = 10
# Enough for a slow turn in every partition, and few enough to leave places for the quick records.
SLOW_KEYS = 20
# The values of `--interface` in `slow_turns`, by the name of the handler.
INTERFACES = {"rust": "run", "stream": "stream", "bulk": "bulk"}
# Runs a command as process 1 of a host with the name that precedes it, as in a container. This needs root.
CONTAINER = ["unshare", "--pid", "--uts", "--fork", "--kill-child", "sh", "-c", 'hostname "$0" && exec "$@"']
TOKEN = "0123456789abcdef0123456789abcdef"


@dataclass
class Turn:
    member: Member
    record: dict[str, Any]
    attempt: int
    # On the machine's monotonic clock, in seconds.
    begun: float
    ended: float | None = None
    # When the handler was cancelled, or the CLI closed the request's connection.
    dropped: float | None = None

    @property
    def stopped(self) -> float | None:
        return self.ended or self.dropped or self.member.killed_at


class Member:
    """`handler` is "http" for the CLI with a service of its own, or a key of `INTERFACES` for `slow_turns`."""

    def __init__(
        self, group: Group, name: str, handler: str, hand_over_ms: int | None, cli: str, proxy: Proxy | None
    ) -> None:
        run = group.run
        self.name, self.id, self.admin = name, unique(f"{name}-"), run.free_address()
        self.history = run.folder / f"{self.id}.jsonl"
        self.killed_at: float | None = None
        self._turns: list[Turn] = []
        # The bytes of output that `turns` has read, and the turns that were running by then, by their payloads.
        self._read_bytes = 0
        self._running: dict[str, Turn] = {}
        log = proxy.redirect(group.log) if proxy else group.log
        options = [log, "--subscription", group.name]
        options += [] if group.uses_containers else ["--member-name", self.id]
        options += [f"-X{it.format(name=name)}" for it in group.properties]
        limit_s = group.turn_max_s
        waits_for_turns = not hand_over_ms and not group.hands_over
        if handler == "http":
            port, config = run.free_port(), run.folder / f"{self.id}.toml"
            run.stack.enter_context(serving(port, self._work))
            setting = f'hand_over_after = "{hand_over_ms}ms"\n' if hand_over_ms else ""
            setting += 'hand_over_after = "unlimited"\n' if waits_for_turns else ""
            config.write_text(setting + (proxy.redirect(group.config) if proxy else group.config))
            command = [cli, "consume", *options, f"--config={config}"]
            command += [f"--http=http://127.0.0.1:{port}/", f"--admin={self.admin}"]
            command += [f"--timeout={limit_s}s", f"--drain-within={limit_s}s"] if limit_s else []
        else:
            command = [run.example("slow_turns"), *options, f"--history={self.history}"]
            command += [f"--interface={INTERFACES[handler]}"]
            command += [proxy.redirect(option) if proxy else option for option in group.options]
            command += [f"--hand-over-after-ms={hand_over_ms}"] if hand_over_ms else []
            command += ["--no-handover"] if waits_for_turns else []
            command += [f"--turn-max-s={limit_s}"] if limit_s else []
        if group.uses_containers:
            command = [*CONTAINER, name, *command]
        self.process: Process = run.start(command, PROCESSION_ADMIN_TOKEN=TOKEN, NO_COLOR="1")
        self.process.signals_its_group = group.uses_containers
        self._prints_turns = handler != "http"

    def _work(self, request: Request) -> int:
        turn = Turn(self, json.loads(request.body), int(request.attempt or 0), time.monotonic())
        is_slow = "slow_if" not in turn.record or Path(turn.record["slow_if"]).exists()
        self._turns.append(turn)
        if request.is_closed_within(turn.record["work_s"] if is_slow else 0):
            turn.dropped = time.monotonic()
        else:
            turn.ended = time.monotonic()
        return 204

    def kill(self) -> None:
        if self.process.kill():
            self.killed_at = time.monotonic()

    def turns(self) -> list[Turn]:
        """Also updates the turns that it has returned before."""
        if self._prints_turns:
            self._read_turns()
        return list(self._turns)

    def _read_turns(self) -> None:
        with self.process.output.open("rb") as output:
            output.seek(self._read_bytes)
            lines = output.read().split(b"\n")[:-1]
        for line in lines:
            self._read_bytes += len(line) + 1
            event, nanoseconds, attempt, payload = line.decode().split(" ", 3)
            at = int(nanoseconds) / 1e9
            if event == "begin":
                self._running[payload] = Turn(self, json.loads(payload), int(attempt), at)
                self._turns.append(self._running[payload])
            elif event == "end":
                self._running[payload].ended = at
            else:
                self._running[payload].dropped = at

    def cancellations(self) -> list[str]:
        """Its warnings about turns that it has cancelled because it was cut off."""
        # The CLI prints only the message.
        mark = 'warning="turns_cancelled"' if self._prints_turns else "cancelling the turn"
        return [line for line in self.process.errors().splitlines() if mark in line]

    def wait_for_work(self) -> Member:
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

    def __init__(
        self,
        run: Run,
        kind: str,
        cli: Path | None = None,
        partitions: int | None = None,
    ) -> None:
        self.run, self.kind, self.is_kafka = run, kind, kind != "postgres"
        self.properties = list(PROPERTIES.get(kind, []))
        self.partitions = partitions or (6 if self.is_kafka else 8)
        # The timeout and the drain limit of members that start later. With None, they have the production defaults.
        self.turn_max_s: int | None = 480
        # Whether members without a `hand_over_ms` have the default handover, or none.
        self.hands_over = True
        # Further options of `slow_turns`.
        self.options: list[str] = []
        # Each member then has the default name, `NAME:1`, which is the same after a restart.
        self.uses_containers = False
        self.members: list[Member] = []
        self._sent: Counter[str] = Counter()
        self._lock, self._quiet = threading.Lock(), threading.Event()
        program = str(cli or run.binary)
        if self.is_kafka:
            self.name = run.kafka.new_replicated_topic(self.partitions)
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

    def start(
        self,
        name: str,
        handler: str,
        hand_over_ms: int | None = 2000,
        cli: Path | None = None,
        proxy: Proxy | None = None,
    ) -> Member:
        self.members.append(Member(self, name, handler, hand_over_ms, str(cli or self.run.binary), proxy))
        return self.members[-1]

    def new_proxy(self) -> Proxy:
        proxy = Proxy([int(port) for port in re.findall(r"127\.0\.0\.1:(\d+)", self.log)], self.is_kafka)
        self.run.stack.callback(proxy.close)
        return proxy

    def set_session(self, session_ms: int, heartbeat_ms: int) -> None:
        """For Kafka, before any member starts. Under the consumer protocol, these are settings of the group."""
        settings = {"session.timeout.ms": session_ms, "heartbeat.interval.ms": heartbeat_ms}
        if self.kind == "consumer":
            self.run.kafka.configure_group(self.name, {f"consumer.{name}": it for name, it in settings.items()})
        else:
            self.properties += [f"{name}={it}" for name, it in settings.items()]

    def use_default_session(self) -> None:
        """Gives the consumer protocol Kafka's defaults, which scripts/kafka shortens."""
        if self.kind == "consumer":
            self.set_session(45_000, 5_000)

    def send(self, key: str, work_s: float = 0, **fields: object) -> None:
        assert self._sender.stdin
        with self._lock:
            record = {"key": key, "n": self._sent[key], "work_s": work_s, "sent": time.monotonic(), **fields}
            self._sender.stdin.write(json.dumps(record).encode() + b"\n")
            self._sent[key] += 1

    def owners(self, keys: Sequence[str]) -> dict[str, Member]:
        """Sends a record for each key, and returns the members that have run them."""
        since = time.monotonic()
        for key in keys:
            self.send(key)

        def runs() -> dict[str, Member]:
            return {it.record["key"]: it.member for it in self.turns() if it.record["sent"] > since and it.ended}

        wait_until(lambda: runs().keys() >= set(keys), "a turn of each key", poll_s=0.2)
        return {key: member for key, member in runs().items() if key in keys}

    def send_quick_records(self, keys: Sequence[str] = QUICK_KEYS) -> None:
        """Sends until `finish`."""

        def send() -> None:
            cycle = itertools.cycle(keys)
            while not self._quiet.wait(1 / QUICK_PER_S):
                self.send(next(cycle))

        thread = threading.Thread(target=send)
        thread.start()
        self.run.stack.callback(thread.join)
        self.run.stack.callback(self._quiet.set)

    def start_slow_turns(self, work_s: float, count: int = SLOW_KEYS) -> None:
        """Returns when all have begun. Each has a new key, and a record behind it that must wait."""
        keys = {f"slow-{len(self._sent) + number}" for number in range(count)}
        for key in keys:
            self.send(key, work_s)
            self.send(key)
        wait_until(lambda: keys <= {it.record["key"] for it in self.turns()}, "the slow turns", poll_s=0.2)

    def turns(self) -> list[Turn]:
        return sorted((turn for member in self.members for turn in member.turns()), key=lambda turn: turn.begun)

    def running(self) -> list[Turn]:
        """The slow turns that have not stopped."""
        return [it for it in self.turns() if it.record["work_s"] and not it.stopped]

    def wait_for_commits(self, seconds: float) -> None:
        """A record that has ended can run again until it is committed, and a stop would hand that turn over."""

        def is_committed() -> bool:
            rows = map(json.loads, self.run.cli("status", self.log, f"--subscription={self.name}", "--json").lines())
            return [row["lag"] for row in rows if "lag" in row] == [0] * self.partitions

        wait_until(is_committed, "the commit of all records", seconds, poll_s=2)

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
        overlaps += any(turn.begun < (it.stopped or float("inf")) for it in earlier)
        overtakes += n > 0 and not any(it.record["n"] == n - 1 and it.ended for it in earlier)
        if turn.record["key"].startswith("quick") and turn.record["sent"] > since:
            delays.append(turn.begun - turn.record["sent"])
        earlier.append(turn)
    return Outcome(repeats, overlaps, overtakes, round(max(delays), 1))
