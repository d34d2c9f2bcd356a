"""Detects that something else used the cores during a run."""

import os
import time
from pathlib import Path

# A run is disturbed if others take more cores than this.
FOREIGN_CORES_MAX = 0.1
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class Watch:
    """Counts the CPU time of other processes, and the time that a virtual machine's host withholds.

    Kernel time counts only with a broker. Without one, kernel threads write and read for the benchmark.
    Read it after waiting for the child processes, which are otherwise counted as foreign.
    """

    def __init__(self, broker_pid: int | None = None, postgres_pid: int | None = None) -> None:
        self._broker_pid, self._postgres_pid = broker_pid, postgres_pid
        self._begun, self._own, self._all = time.monotonic(), self._own_seconds(), self._all_seconds()

    def own_seconds(self) -> float:
        return self._own_seconds() - self._own

    def foreign_cores(self) -> float:
        # Both clocks count in ticks of 10 ms, which is too coarse for a short run.
        elapsed = max(time.monotonic() - self._begun, 1.0)
        return max(0.0, self._all_seconds() - self._all - self.own_seconds()) / elapsed

    def is_disturbed(self) -> bool:
        return self.foreign_cores() > FOREIGN_CORES_MAX

    def _own_seconds(self) -> float:
        own = os.times()
        kernel_and_broker = own.system + own.children_system + process_cpu(self._broker_pid) if self._broker_pid else 0
        postgres = ended_children_cpu(self._postgres_pid, bool(self._broker_pid)) if self._postgres_pid else 0
        return own.user + own.children_user + kernel_and_broker + postgres

    def _all_seconds(self) -> float:
        user, nice, system, *_, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
        return (user + nice + steal + (system if self._broker_pid else 0)) / TICKS_PER_SECOND


def process_cpu(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / TICKS_PER_SECOND


def ended_children_cpu(pid: int, with_kernel: bool) -> float:
    """PostgreSQL has a child process for each connection."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return (int(user) + (int(system) if with_kernel else 0)) / TICKS_PER_SECOND
