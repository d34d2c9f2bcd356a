"""The cases that `scale` measures. They write their own tables or plots, and are not in results.csv."""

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
    # Also its marker in the page.
    name: str
    title: str
    page: Path
    command: tuple[str, ...]

    def regenerate(self, origin: Origin) -> None:
        """Replaces the marked part of the page with the origin and the tables that the command prints."""
        marked = re.compile(rf"(?<=<!-- report: {self.name} -->\n).*?(?=<!-- end -->)", re.DOTALL)
        if not marked.search(self.page.read_text(encoding="utf-8")):
            raise BenchmarkError(f"{self.page} has no marker for {self.name}")
        run = subprocess.run(self.command, stdout=subprocess.PIPE, encoding="utf-8", check=False)
        print(run.stdout, flush=True)
        run.check_returncode()
        tables = re.findall(r"(?:^\|.*\n)+", run.stdout, re.MULTILINE)
        content = "\n".join(["", f"Measured {origin}, in one run.\n", *tables, ""])
        page = marked.sub(lambda _: content, self.page.read_text(encoding="utf-8"), count=1)
        self.page.write_text(page, encoding="utf-8")


def isolation(name: str, title: str, cases: str) -> Report:
    return Report(name, title, BENCHES / "scale" / "README.md", (*SCALE, "isolation", *cases.split()))


REPORTS = [
    Report("hot-key-plot", "The delay behind a hot key", KAFKA / "README.md", PLOT),
    Report("tenants-plot", "The delay behind a noisy tenant", KAFKA / "README.md", (*PLOT, "--tenants")),
    isolation(
        "tenants", "Tenants and many lagging keys", "failing-keys busy-keys noisy-tenant many-tenants many-tenants-busy"
    ),
    isolation(
        "isolation", "Lagging groups and outages",
        "burst burst-interleaved burst-idle-partitions burst-one-partition hung-front hung-interleaved"
        " live lagging-equal lagging-different outage outage-kafka",
    ),
    Report("scale", "Memory and cost as the workload grows", BENCHES / "scale" / "README.md", SCALE),
]


def prepare(reports: list[Report]) -> None:
    """Builds `scale`. The command of a plot builds Parallel Consumer itself."""
    if reports:
        subprocess.run(["cargo", "build", "--release", "-p", "scale", "--target-dir", "target"], cwd=BENCHES, check=True)
