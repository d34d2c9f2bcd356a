"""The cases that `scale` measures. They print their own tables or write plots, and are not in results.csv."""

import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from .paths import BENCHES, KAFKA, ROOT, TARGET
from .results import BenchmarkError, Origin

PLOT = (sys.executable, str(KAFKA / "hot_key.py"))
SCALE = (str(ROOT / "scripts" / "kafka"), "run", "--", str(TARGET / "release" / "scale"))


@dataclass(frozen=True)
class Report:
    name: str
    title: str
    command: tuple[str, ...]
    # The page that shows its plot, and says under a marker with its name when that was measured.
    page: Path | None = None

    def run(self, origin: Origin) -> None:
        marked = re.compile(rf"(?<=<!-- report: {self.name} -->\n).*?(?=<!-- end -->)", re.DOTALL)
        if self.page and not marked.search(self.page.read_text(encoding="utf-8")):
            raise BenchmarkError(f"{self.page} has no marker for {self.name}")
        subprocess.run(self.command, check=True)
        if self.page:
            content = f"\nMeasured {origin}, in one run.\n\n"
            page = marked.sub(lambda _: content, self.page.read_text(encoding="utf-8"), count=1)
            self.page.write_text(page, encoding="utf-8")


def isolation(name: str, title: str, cases: str) -> Report:
    return Report(name, title, (*SCALE, "isolation", *cases.split()))


REPORTS = [
    Report("hot-key-plot", "The delay behind a hot key", PLOT, KAFKA / "README.md"),
    Report("tenants-plot", "The delay behind a noisy tenant", (*PLOT, "--tenants")),
    isolation(
        "tenants", "Tenants and many lagging keys", "failing-keys busy-keys noisy-tenant many-tenants many-tenants-busy"
    ),
    isolation(
        "isolation", "Lagging groups and outages",
        "burst burst-interleaved burst-idle-partitions burst-one-partition hung-front hung-interleaved"
        " live lagging-equal lagging-different outage outage-kafka",
    ),
    Report("scale", "Memory and cost as the workload grows", SCALE),
]


def prepare(reports: list[Report]) -> None:
    """Builds `scale`. The command of a plot builds Parallel Consumer itself."""
    if reports:
        subprocess.run(["cargo", "build", "--release", "-p", "scale", "--target-dir", "target"], cwd=BENCHES, check=True)
