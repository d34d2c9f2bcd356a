"""Starts, watches and kills programs."""

import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

WAIT_S = 120


class Process:
    """A program that can be restarted. It runs in the folder of the file `output`, to which its stdout is appended."""

    def __init__(self, command: list[str], output: Path, environment: dict[str, str], given: str = "") -> None:
        self._command, self.output, self._environment = command, output, environment
        # For a program that runs below a wrapper which passes no signals on.
        self.signals_its_group = False
        output.with_suffix(".in").write_text(given)
        self.start()

    def start(self) -> None:
        with (
            self.output.with_suffix(".in").open("rb") as given,
            self.output.open("ab") as out,
            self.output.with_suffix(".err").open("ab") as err,
        ):
            self._child = subprocess.Popen(
                self._command,
                cwd=self.output.parent,
                env=self._environment,
                stdin=given,
                stdout=out,
                stderr=err,
                process_group=0,
            )

    def send_signal(self, number: signal.Signals) -> None:
        if self.signals_its_group and self.is_running():
            os.killpg(self._child.pid, number)
        else:
            self._child.send_signal(number)

    def kill(self) -> bool:
        """Returns False if the program had already ended."""
        self._child.kill()
        return self._child.wait() == -signal.SIGKILL

    def kill_after(self, delay_s: float, mark: str | None) -> bool:
        """Like `kill`, `delay_s` after the program prints the line `mark` to stderr, or from now without a mark."""
        if mark:
            wait_until(lambda: mark in self.errors().splitlines() or not self.is_running(), mark, poll_s=0.005)
        with suppress(subprocess.TimeoutExpired):
            self.wait(delay_s)
        return self.kill()

    def close(self) -> None:
        """Also kills the program's children, such as the browser of a driver."""
        # After the program was reaped, its id may belong to another process.
        if self._child.returncode is None:
            os.killpg(self._child.pid, signal.SIGKILL)
            self._child.wait()

    def stop(self, by: signal.Signals = signal.SIGTERM) -> int:
        self.send_signal(by)
        return self.wait()

    def wait(self, seconds: float | None = WAIT_S) -> int:
        return self._child.wait(seconds)

    def ended(self, code: int = 0, seconds: float | None = WAIT_S) -> Process:
        """Waits for the program to end with this exit code."""
        assert self.wait(seconds) == code, self.summary()
        return self

    def is_running(self) -> bool:
        return self._child.poll() is None

    def lines(self) -> list[str]:
        return self.output.read_text().splitlines()

    def errors(self) -> str:
        return self.output.with_suffix(".err").read_text(errors="replace")

    def text(self) -> str:
        """Its stdout, and then its stderr."""
        return self.output.read_text(errors="replace") + self.errors()

    def printed(self, pattern: str) -> str:
        """Waits for `pattern` on stdout or stderr, and returns its first group."""
        search = re.compile(pattern, re.MULTILINE).search
        wait_until(lambda: search(self.text()) or not self.is_running(), repr(pattern), seconds=60)
        found = search(self.text())
        assert found, f"expected {pattern!r} from {self.summary()}"
        return found[1]

    def summary(self) -> str:
        state = "running" if self.is_running() else f"exit code {self._child.returncode}"
        last = self.output.read_text(errors="replace").splitlines()[-10:] + self.errors().splitlines()[-20:]
        return "\n    ".join([f"{shlex.join(self._command)} ({state})", *(line[:1000] for line in last)])


def wait_until(condition: Callable[[], object], what: str, seconds: float = WAIT_S, poll_s: float = 0.05) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"expected {what} within {seconds:.0f} s")
        time.sleep(poll_s)
