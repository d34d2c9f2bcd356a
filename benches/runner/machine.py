"""Detects that something else used the cores during a run."""

import os
import time
from pathlib import Path

# A run is disturbed if others take more cores than this.
FOREIGN_CORES_MAX = 0.1


class Watch:
    """Counts the user time of other processes, and the time that a virtual machine's host withholds.

    Kernel time is left out, because kernel threads write and read for the benchmark.
    """

    def __init__(self) -> None:
        self._begun, self._foreign = time.monotonic(), foreign_seconds()

    def is_disturbed(self) -> bool:
        """Call this after waiting for the child processes, which are otherwise counted as foreign."""
        # Both clocks count in ticks of 10 ms, which is too coarse for a short run.
        elapsed = max(time.monotonic() - self._begun, 1.0)
        return (foreign_seconds() - self._foreign) / elapsed > FOREIGN_CORES_MAX


def foreign_seconds() -> float:
    _, user, nice, _system, _idle, _iowait, _irq, _softirq, steal, *_ = Path("/proc/stat").read_text().split()
    own = os.times()
    return (int(user) + int(nice) + int(steal)) / os.sysconf("SC_CLK_TCK") - own.user - own.children_user
