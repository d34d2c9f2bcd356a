"""A subscription with the production settings, which gets many bad records beside a few healthy ones."""

import json
import socketserver
import threading
import time
from dataclasses import dataclass
from http import HTTPStatus
from typing import cast

from .deploys import QUICK_KEYS, Group, Member, Turn, judge
from .processes import wait_until
from .run import Run
from .servers import unique

BAD_PER_HEALTHY = 83
# Few enough that a key has several records in a short flood.
HEALTHY_KEYS = QUICK_KEYS[:10]
# The error with which `slow_turns` fails a bad record.
ERROR = "the payload has no work_s"


class PushMember(Member):
    """The CLI with the unchanged file from `init`, and a service that answers 500 to a bad record.

    The service keeps its connections and parses little, because 50,000 keys make over 1,000 retries a second.
    """

    def __init__(self, group: Group, name: str) -> None:
        run, answer = group.run, self._answer
        self.name, self.id, self.killed_at = name, unique(f"{name}-"), None
        self._turns, self._prints_turns = [], False
        self.failures = 0

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                length = 0
                try:
                    for line in self.rfile:
                        if line.lower().startswith(b"content-length:"):
                            length = int(line.partition(b":")[2])
                        elif line == b"\r\n" and len(body := self.rfile.read(length)) == length:
                            self.wfile.write(answer(body))
                except ConnectionError:
                    pass

        class Service(socketserver.ThreadingTCPServer):
            allow_reuse_address = daemon_threads = True
            request_queue_size = 256

        port, config = run.free_port(), run.folder / f"{self.id}.toml"
        service = run.stack.enter_context(Service(("127.0.0.1", port), Handler))
        threading.Thread(target=service.serve_forever, daemon=True).start()
        run.stack.callback(service.shutdown)
        config.write_text(group.config)
        options = [f"--subscription={group.name}", f"--member-name={self.id}", f"--config={config}"]
        self.process = run.start([run.binary, "consume", group.log, *options, f"--http=http://127.0.0.1:{port}/"])

    def _answer(self, body: bytes) -> bytes:
        record, now = json.loads(body), time.monotonic()
        if record["work_s"] is None:
            status, text = HTTPStatus.INTERNAL_SERVER_ERROR, ERROR
            self.failures += 1
        else:
            status, text = HTTPStatus.OK, ""
            self._turns.append(Turn(self, record, 1, now, now))
        return f"HTTP/1.1 {status.value} {status.phrase}\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode()


@dataclass(frozen=True)
class Figures:
    bad: int
    healthy: int
    # Healthy records that had not finished when the flood ended.
    unfinished: int
    repeats: int
    overlaps: int
    overtakes: int
    median_delay_s: float
    # An unfinished record counts with the time that it has waited.
    longest_delay_s: float
    most_log_lines: int


class Flood:
    """`backend` is "kafka" or "postgres", and `handler` is "rust" or "http"."""

    def __init__(self, run: Run, backend: str, handler: str) -> None:
        self.group = Group(run, "cooperative" if backend == "kafka" else backend)
        self.group.turn_max_s = None
        self._handler, self._bad = handler, 0
        # When each healthy record was sent, by its key and its number in that key.
        self._healthy: dict[tuple[str, int], float] = {}

    def start_members(self, count: int) -> None:
        for name in "abc"[:count]:
            if self._handler == "http":
                self.group.members.append(PushMember(self.group, name))
            else:
                self.group.start(name, "rust", hand_over_ms=None)

    def wait_for_owners(self) -> None:
        """Returns when every member runs records, so that no join counts as a delay."""
        keys = [f"probe-{number}" for number in range(100)]
        members = set(self.group.members)
        wait_until(lambda: set(self.group.owners(keys).values()) == members, "a turn on each member", poll_s=0.5)

    def send_backlog(self, bad: int) -> None:
        """Returns when the log has all records. The backlog begins with a healthy record of each key."""
        for _ in HEALTHY_KEYS:
            self._send_healthy()
        for number in range(1, bad + 1):
            self._send_bad()
            if number % BAD_PER_HEALTHY == 0:
                self._send_healthy()
        count = self._bad + len(self._healthy)
        wait_until(lambda: len(self.group.run.cli("cat", self.group.log, "--json").lines()) == count, "the backlog")

    def send_for(self, seconds: float, wait_s: float, since: float = 0) -> Figures:
        """Sends a healthy record and `BAD_PER_HEALTHY` bad ones each second, and then stops the members.

        The bad records continue until all healthy ones have finished, for at most `wait_s` more. A record's delay
        lasts from its sending, or from the time `since` if that is later, until it has finished.
        """
        began, ticks = time.monotonic(), 0

        def send_due_records() -> float:
            nonlocal ticks
            elapsed = time.monotonic() - began
            while ticks < elapsed * BAD_PER_HEALTHY:
                self._send_bad()
                ticks += 1
                if ticks % BAD_PER_HEALTHY == 0 and ticks <= seconds * BAD_PER_HEALTHY:
                    self._send_healthy()
            return elapsed

        while (elapsed := send_due_records()) < seconds + wait_s:
            if elapsed > seconds and self._healthy.keys() <= self._ends().keys():
                break
            time.sleep(0.02)
        figures = self._figures(since)
        for member in self.group.members:
            assert member.process.is_running(), member.process.summary()
            has_failed = member.failures > 0 if isinstance(member, PushMember) else ERROR in member.process.errors()
            assert has_failed, f"no bad record has failed on {member.process.summary()}"
        for member in self.group.members:
            assert member.process.stop() == 0, member.process.summary()
        return figures

    def _send_bad(self) -> None:
        self.group.send(f"bad-{self._bad}", cast(float, None))
        self._bad += 1

    def _send_healthy(self) -> None:
        n, index = divmod(len(self._healthy), len(HEALTHY_KEYS))
        self._healthy[HEALTHY_KEYS[index], n] = time.monotonic()
        self.group.send(HEALTHY_KEYS[index])

    def _ends(self) -> dict[tuple[str, int], float]:
        return {(it.record["key"], it.record["n"]): it.ended for it in self.group.turns() if it.ended}

    def _figures(self, since: float) -> Figures:
        ends, now = self._ends(), time.monotonic()
        delays = sorted(ends.get(record, now) - max(sent, since) for record, sent in self._healthy.items())
        outcome = judge([it for it in self.group.turns() if it.record["key"] in HEALTHY_KEYS], since)
        return Figures(
            bad=self._bad,
            healthy=len(self._healthy),
            unfinished=len(self._healthy.keys() - ends.keys()),
            repeats=outcome.repeats,
            overlaps=outcome.overlaps,
            overtakes=outcome.overtakes,
            median_delay_s=round(delays[len(delays) // 2], 2),
            longest_delay_s=round(delays[-1], 2),
            most_log_lines=max(len(it.process.errors().splitlines()) for it in self.group.members),
        )
