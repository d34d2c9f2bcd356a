"""Installs pgmq and pg-boss, the peers of the PostgreSQL log."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from .paths import BENCHES, TARGET
from .results import BenchmarkError

# This crate embeds the SQL of pgmq 1.13.0.
PGMQ_CRATE = "0.34.0-alpha.7"
PG_BOSS = "12.38.1"
NODE_MIN = 26


def install(contenders: list[str]) -> Path:
    """Returns a folder with the files that these contenders need."""
    folder = TARGET / f"pgmq-{PGMQ_CRATE}-pg-boss-{PG_BOSS}"
    folder.mkdir(parents=True, exist_ok=True)
    if any(contender.startswith("pgmq") for contender in contenders):
        install_pgmq(folder)
    if any(contender.startswith("pg-boss") for contender in contenders):
        install_pg_boss(folder)
    return folder


def install_pgmq(folder: Path) -> None:
    if (folder / "pgmq.sql").exists():
        return
    # This downloads and unpacks the crate.
    subprocess.run(["cargo", "info", f"pgmq@{PGMQ_CRATE}"], cwd=folder, stdout=subprocess.DEVNULL, check=True)
    home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    found = next(home.glob(f"registry/src/*/pgmq-{PGMQ_CRATE}/src/install/embedded/sql/pgmq.sql"), None)
    if found is None:
        raise BenchmarkError(f"cannot find the crate pgmq in {home}; copy its pgmq.sql to {folder}")
    shutil.copy(found, folder)


def install_pg_boss(folder: Path) -> None:
    version = subprocess.check_output(["node", "--version"], text=True) if shutil.which("node") else "v0"
    if int(version[1:].partition(".")[0]) < NODE_MIN:
        raise BenchmarkError(f"the benchmark of pg-boss needs Node.js {NODE_MIN} or later; put it first in PATH")
    if not (folder / "node_modules" / "pg-boss").exists():
        npm = ["npm", "install", "--prefix", str(folder), "--no-audit", "--no-fund", "--ignore-scripts"]
        subprocess.run([*npm, f"pg-boss@{PG_BOSS}"], stdout=sys.stderr, check=True)
    # Node.js finds packages from the script's folder.
    shutil.copy(BENCHES / "postgres" / "pg-boss.mjs", folder)
