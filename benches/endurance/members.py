"""Runs the two members of one backend, checks what they print, and samples the long-lived one."""

import fcntl
import os
import subprocess
from collections import Counter
from pathlib import Path
from statistics import fmean

from order import OrderCheck, Violation
from stores import Backend

# The short-lived member runs for the last third of each period.
PERIOD_S = 120
SHUTDOWN_MAX_S = 60
# The run proves nothing about a feature that it did not use.
REQUIRED = ["Redriven", "Retried", "TenantDown", "TenantPostponed", "timers", "short-lived"]


class Members:
    def __init__(self, backend: Backend, binary: str, seconds: int, keys: int, errors: Path) -> None:
        self.backend, self.seconds, self.keys = backend, seconds, keys
        self.order = OrderCheck()
        self.counts: Counter[str] = Counter()
        self.latencies: list[int] = []
        self.commits: list[int] = []
        self.sampled_s = self.cpu_s = self.left_s = 0.0
        # Both members write to one pipe, which keeps their lines in real-time order.
        self.lines, self.output = os.pipe()
        fcntl.fcntl(self.lines, fcntl.F_SETPIPE_SZ, 2**20)
        os.set_blocking(self.lines, False)
        self.errors = errors.open("ab")
        self.command = [binary, "--logs", backend.logs, "--database", backend.database]
        self.command += ["--retention-seconds", str(seconds // 18)]
        self.long_lived = self.start("--send-seconds", str(seconds), "--keys", str(keys))
        self.short_lived: subprocess.Popen[bytes] | None = None

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        command, environment = [*self.command, *arguments], os.environ | self.backend.environment
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=self.output, stderr=self.errors, env=environment)

    def poll(self, now_s: float) -> None:
        if self.long_lived.poll() is not None:
            raise Violation(f"the long-lived member ended with code {self.long_lived.returncode}")
        self.read(now_s)
        self.order.check_loss(now_s)
        is_wanted = now_s % PERIOD_S >= PERIOD_S * 2 / 3
        member = self.short_lived
        if member is None:
            if is_wanted:
                self.short_lived = self.start()
                self.counts["joins"] += 1
        elif member.poll() is not None:
            if member.returncode != 0:
                raise Violation(f"the short-lived member ended with code {member.returncode}")
            self.short_lived = None
        elif member.stdin and not member.stdin.closed:
            if not is_wanted:
                member.stdin.close()
                self.left_s = now_s
        elif now_s - self.left_s > SHUTDOWN_MAX_S:
            raise Violation("the short-lived member did not shut down")

    def read(self, now_s: float) -> None:
        try:
            # Each line is one write, and this empties the pipe, so no line is cut.
            lines = os.read(self.lines, 2**20).decode().splitlines()
        except BlockingIOError:
            return
        for line in lines:
            match line.split():
                case ["expect", name, steps]:
                    self.order.expect(name, int(steps), now_s)
                    self.counts["keys" if name.startswith("key") else "timers"] += 1
                case ["done", name, step, kind, member, latency_ms]:
                    if name.startswith("timer") and kind == "TimerCancelled":
                        raise Violation(f"{name} was delivered after it was cancelled")
                    self.order.done(name, int(step))
                    self.counts[kind] += 1
                    self.counts[member] += 1
                    if (kind, member) == ("Healthy", "long-lived"):
                        self.latencies.append(int(latency_ms))
                case ["commit", size]:
                    self.commits.append(int(size))
                case _:
                    raise Violation(f"a member printed {line!r}")

    def sample(self, now_s: float) -> dict[str, float]:
        """Leaves out the latency and the commit size if none was reported since the last sample."""
        process = Path(f"/proc/{self.long_lived.pid}")
        status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
        user, system = (process / "stat").read_text().rpartition(")")[2].split()[11:13]
        cpu_s = (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
        sample = self.backend.sizes() | {
            "rss_mib": int(status["RssAnon"].split()[0]) / 1024,
            "threads": int(status["Threads"]),
            "descriptors": len(os.listdir(process / "fd")),
            "cpu_percent": 100 * (cpu_s - self.cpu_s) / (now_s - self.sampled_s),
        }
        if self.commits:
            sample["commit_bytes"] = fmean(self.commits)
        if latencies := sorted(self.latencies):
            sample["p50_ms"], sample["p99_ms"] = latencies[len(latencies) // 2], latencies[len(latencies) * 99 // 100]
        self.sampled_s, self.cpu_s, self.commits, self.latencies = now_s, cpu_s, [], []
        return sample

    def has_finished(self, now_s: float) -> bool:
        if self.counts["keys"] < self.seconds * self.keys:
            if now_s > self.seconds + SHUTDOWN_MAX_S:
                raise Violation(f"the producer started only {self.counts['keys']} keys")
            return False
        return not self.order.unfinished

    def finish(self) -> None:
        for member in filter(None, [self.short_lived, self.long_lived]):
            if member.stdin:
                member.stdin.close()
            if member.wait(SHUTDOWN_MAX_S) != 0:
                raise Violation(f"a member shut down with code {member.returncode}")
        if unused := [name for name in REQUIRED if not self.counts[name]]:
            raise Violation(f"the run had none of these: {', '.join(unused)}")

    def kill(self) -> None:
        for member in filter(None, [self.short_lived, self.long_lived]):
            member.kill()
            member.wait()
