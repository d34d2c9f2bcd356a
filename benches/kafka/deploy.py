#!/usr/bin/env python3
"""Replaces three members one by one while slow turns run, and measures the delay of the quick records beside them.

Prints one line of figures per arm and run, and writes deploy.svg and the members' output to --out. The arms run
at once, each on its own topic. Start it with `benches/run kafka-deploy --peers`.
"""

import argparse
import json
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from hot_key import JAVA, ROOT, line, text

# The label and colour of each arm.
ARMS = {
    "procession": ("procession, without the setting", "#009e73"),
    "procession-hand-over": ('procession, hand_over_after = "2s"', "#0072b2"),
    "pc-cooperative": ("Parallel Consumer 0.5.3.3", "#d55e00"),
}
JVM = ("java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{JAVA}/target/classes:{JAVA}/libs/*")
COOPERATIVE = "org.apache.kafka.clients.consumer.CooperativeStickyAssignor"
MEMBERS, PARTITIONS = 3, 12
QUICK_KEYS, QUICK_PER_S = 100, 5
# The schedule, in seconds. It starts when all members have work.
SLOW_S, SLOW_STARTS = 60, range(0, 120, 10)
JOINS, LEAVES = (30, 60, 90), (45, 75, 105)
END_S = 190
DRAIN_S, WAIT_S = 120, 300


@dataclass
class Turn:
    member: str
    key: str
    # The second of the schedule at which the record was due, which is negative before its start.
    at: float
    sent: float
    begun: float
    ended: float = float("inf")


@dataclass(frozen=True)
class Result:
    arm: str
    # The delay of each quick record in seconds, by the time at which it was due.
    delays: dict[float, float]
    repeats: int
    overlaps: int

    def figures(self) -> str:
        ms = sorted(1000 * delay for delay in self.delays.values())
        delays = f"delay_p50_ms={ms[len(ms) // 2]:.0f} delay_p99_ms={ms[len(ms) * 99 // 100]:.0f}"
        return f"{delays} delay_max_ms={ms[-1]:.0f} repeats={self.repeats} overlaps={self.overlaps}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("arms", nargs="+", choices=ARMS)
    parser.add_argument("--brokers", required=True)
    parser.add_argument("--cli", required=True, help="the program `procession`")
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--speed", type=float, default=1, help="runs the schedule this many times as fast")
    args = parser.parse_args()
    results = []
    for run in range(1, args.runs + 1):
        for result in measure_once(args):
            print(f"contender={result.arm} run={run} {result.figures()}", flush=True)
            print(f"run {run} of {result.arm}: {result.figures()}", file=sys.stderr)
            results.append(result)
    (args.out / "deploy.svg").write_text(draw(results), encoding="utf-8")


def measure_once(args: argparse.Namespace) -> list[Result]:
    topics = {arm: f"{arm}-{int(time.time())}" for arm in args.arms}
    create = [f"{ROOT}/tests/e2e/programs/KafkaTool.java", args.brokers, "create", str(PARTITIONS), *topics.values()]
    subprocess.run(["java", "-cp", f"{JAVA.parent}/broker/libs/*", *create], stdout=sys.stderr, check=True)
    # The processes end first, so that no thread waits for them after an error.
    with ThreadPoolExecutor(len(topics)) as pool, ExitStack() as stack:
        deploys = [Deploy(args, arm, topic, stack) for arm, topic in topics.items()]
        list(pool.map(Deploy.start, deploys))
        return list(pool.map(Deploy.measure, deploys))


class Deploy:
    """One topic, its members, and the service to which they post."""

    def __init__(self, args: argparse.Namespace, arm: str, topic: str, stack: ExitStack) -> None:
        self.args, self.arm, self.topic, self.stack = args, arm, topic, stack
        self.log = f"kafka://{args.brokers}/{topic}"
        self.members: list[subprocess.Popen[bytes]] = []
        self.turns: list[Turn] = []
        self.sent: set[tuple[str, float]] = set()
        self.service = stack.enter_context(serve(self.turns))
        stack.callback(self.service.shutdown)
        self.config = args.out / f"{topic}.toml"
        self.sender = self.spawn("send", [args.cli, "send", self.log, "--key=key"])

    def start(self) -> None:
        """Returns when the first members have all had a record, and none is left."""
        settings = f'turn_timeout = "{DRAIN_S}s"\ndrain_within = "{DRAIN_S}s"\n'
        if self.arm == "procession-hand-over":
            init = [self.args.cli, "init", self.log, "--subscription", self.topic]
            subprocess.run(init, stdout=subprocess.DEVNULL, check=True)
            settings += f'controls = "{self.log}-controls"\nhand_over_after = "2s"\n'
        else:
            settings += 'hand_over_after = "unlimited"\n'
        self.config.write_text(settings)
        for _ in range(MEMBERS):
            self.add_member()
        while len({turn.member for turn in self.turns}) < MEMBERS:
            if len(self.sent) > WAIT_S * QUICK_PER_S:
                raise TimeoutError(f"a member of {self.topic} got no record; see {self.args.out}")
            self.send(f"warm-{len(self.sent)}", -1)
            time.sleep(1 / QUICK_PER_S)
        self.finish()

    def measure(self) -> Result:
        begun = time.monotonic()
        for tick in range(END_S * QUICK_PER_S):
            at = tick / QUICK_PER_S
            time.sleep(max(0, begun + at / self.args.speed - time.monotonic()))
            self.send(f"quick-{tick % QUICK_KEYS}", at)
            if at in SLOW_STARTS:
                self.send(f"slow-{tick}", at, SLOW_S / self.args.speed)
                # It must wait for the slow one, wherever that runs.
                self.send(f"slow-{tick}", at + 0.1)
            if at in JOINS:
                self.add_member()
            if at in LEAVES:
                self.members[LEAVES.index(int(at))].terminate()
        self.finish()
        delays: dict[float, float] = {}
        busy_until: defaultdict[str, float] = defaultdict(float)
        overlaps = 0
        turns = sorted((turn for turn in self.turns if turn.at >= 0), key=lambda turn: turn.begun)
        for turn in turns:
            overlaps += turn.begun < busy_until[turn.key]
            busy_until[turn.key] = max(busy_until[turn.key], turn.ended)
            if turn.key.startswith("quick"):
                delays.setdefault(turn.at, turn.begun - turn.sent)
        return Result(self.arm, delays, len(turns) - len({(turn.key, turn.at) for turn in turns}), overlaps)

    def send(self, key: str, at: float, work_s: float = 0) -> None:
        assert self.sender.stdin
        record = {"key": key, "at": at, "sent": time.monotonic(), "work_s": work_s}
        self.sender.stdin.write(json.dumps(record).encode() + b"\n")
        self.sent.add((key, at))

    def finish(self) -> None:
        deadline = time.monotonic() + WAIT_S
        while missing := self.sent - {(turn.key, turn.at) for turn in self.turns}:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{len(missing)} records of {self.topic} did not run; see {self.args.out}")
            time.sleep(0.2)

    def add_member(self) -> None:
        url = f"http://127.0.0.1:{self.service.server_port}/{len(self.members)}"
        command = [self.args.cli, "consume", self.log, "--subscription", self.topic]
        command += ["--http", url, "--config", str(self.config)]
        if self.arm == "pc-cooperative":
            command = [*JVM, "pcbench.Main", "deployed", "--brokers", self.args.brokers, "--topic", self.topic]
            command += ["--group", self.topic, "--url", url, "--drain-s", str(DRAIN_S)]
            command += ["-X", f"partition.assignment.strategy={COOPERATIVE}"]
        self.members.append(self.spawn(str(len(self.members)), command))

    def spawn(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        with (self.args.out / f"{self.topic}-{name}.txt").open("w") as output:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output, bufsize=0)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process


def serve(turns: list[Turn]) -> ThreadingHTTPServer:
    """Starts a service that takes as long as each record says, and adds its requests to `turns`."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            record: dict[str, Any] = json.loads(self.rfile.read(int(self.headers["content-length"])))
            turn = Turn(self.path, record["key"], record["at"], record["sent"], time.monotonic())
            turns.append(turn)
            time.sleep(record["work_s"])
            turn.ended = time.monotonic()
            self.send_response_only(204)
            self.end_headers()

    class Service(ThreadingHTTPServer):
        request_queue_size = 256

    service = Service(("127.0.0.1", 0), Handler)
    threading.Thread(target=service.serve_forever, daemon=True).start()
    return service


def draw(results: list[Result]) -> str:
    """Plots each arm's run with the median of the longest delays."""
    left, right, top, bottom = 70, 730, 150, 400
    title = "Delay of quick records during a rolling deploy"
    ceiling = 10 * (int(max(max(it.delays.values()) for it in results)) // 10 + 1)

    def x(at: float) -> float:
        return round(left + at / END_S * (right - left), 1)

    def y(delay: float) -> float:
        return round(bottom - delay / ceiling * (bottom - top), 1)

    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="760" height="455" viewBox="0 0 760 455"',
        ' font-family="Helvetica, Arial, sans-serif" font-size="13" stroke-width="2">',
        f'<title>{title}</title><rect width="760" height="455" fill="#fff"/>',
        f'<text x="{left}" y="28" font-size="17" font-weight="bold" fill="#222">{title}</text>',
        text(left, 48, f"Three members on Kafka, beside turns of {SLOW_S} s. The longest delay in each second."),
        text((left + right) / 2, bottom + 42, "When the record was sent", anchor="middle"),
        *(text(x(at), bottom + 20, f"{at} s", anchor="middle") for at in range(0, END_S, 30)),
    ]
    for delay in range(0, ceiling + 1, 10):
        parts += [line(left, y(delay), right, y(delay), "#ddd", 1), text(left - 8, y(delay) + 4, f"{delay} s", "end")]
    for at, event in [*((at, "joins") for at in JOINS), *((at, "leaves") for at in LEAVES)]:
        parts += [line(x(at), top, x(at), bottom, "#ddd", 1), text(x(at), top - 8, event, "middle", "#767676")]
    for index, arm in enumerate(dict.fromkeys(it.arm for it in results)):
        runs = sorted((it for it in results if it.arm == arm), key=lambda it: max(it.delays.values()))
        run, (label, colour), legend = runs[len(runs) // 2], ARMS[arm], 72 + 19 * index
        longest = [max(delay for at, delay in run.delays.items() if int(at) == second) for second in range(END_S)]
        points = " ".join(f"{x(second)},{y(delay)}" for second, delay in enumerate(longest))
        label += f": up to {max(longest):.1f} s, {run.repeats} repeats, {run.overlaps} overlaps"
        parts += [f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-linejoin="round"/>']
        parts += [line(left, legend - 4, left + 14, legend - 4, colour, 4), text(left + 20, legend, label)]
    return "\n".join([*parts, "</svg>", ""])


if __name__ == "__main__":
    main()
