"""Where each backend keeps its logs and timers, and how much space they take."""

import os
import subprocess
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

MIB = 2**20


@dataclass(frozen=True)
class Backend:
    name: str
    logs: str
    database: str
    sizes: Callable[[], dict[str, float]]
    environment: dict[str, str] = field(default_factory=dict)


def file(folder: Path) -> Backend:
    def sizes() -> dict[str, float]:
        return {
            "source_mib": on_disk(folder.glob("source/[0-9]*")),
            "parked_mib": on_disk(folder.glob("parked/[0-9]*")),
            "state_mib": on_disk(folder.glob("*/[!0-9]*")),
            "timers_mib": on_disk(folder.glob("timers.db*")),
        }

    return Backend("file", str(folder), f"sqlite:{folder}/timers.db", sizes)


def postgres() -> Backend:
    url = new_database("endurance_postgres")
    # Both logs are in one table, so the park log's own size is that of its live rows.
    parked = """SELECT coalesce(sum(pg_column_size(r.*)), 0) FROM procession_log_records r
        WHERE log = (SELECT id FROM procession_logs WHERE name = 'parked')"""
    queries = {
        "source_mib": tables("^procession_log_records$"),
        "parked_mib": parked,
        "state_mib": tables("^procession_log(?!_records)"),
        "timers_mib": tables("^procession_(?!log)"),
    }
    return Backend("postgres", "postgres", url, lambda: in_database(url, queries))


def kafka() -> Backend:
    url, data = new_database("endurance_kafka"), Path(os.environ["PROCESSION_KAFKA_STATE"]) / "node-1/data"

    def sizes() -> dict[str, float]:
        topics = {f"{name}_mib": on_disk(data.glob(f"{name}-*/*")) for name in ("source", "parked")}
        return topics | in_database(url, {"timers_mib": tables("^procession_")})

    # As docs/production.md recommends.
    return Backend("kafka", f"kafka://{os.environ['PROCESSION_KAFKA']}", url, sizes, {"MALLOC_ARENA_MAX": "2"})


def on_disk(paths: Iterable[Path]) -> float:
    blocks = 0
    for path in paths:
        # Retention runs meanwhile.
        with suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks * 512 / MIB


def tables(pattern: str) -> str:
    return f"SELECT sum(pg_total_relation_size(oid)) FROM pg_class WHERE relkind = 'r' AND relname ~ '{pattern}'"


def in_database(url: str, queries: dict[str, str]) -> dict[str, float]:
    results = psql(url, "SELECT " + ", ".join(f"({query})" for query in queries.values()))
    return {column: int(size) / MIB for column, size in zip(queries, results.split("|"), strict=True)}


def new_database(name: str) -> str:
    server = os.environ["PROCESSION_POSTGRES"]
    psql(server, f"CREATE DATABASE {name}")
    return f"{server.rpartition('/')[0]}/{name}"


def psql(url: str, sql: str) -> str:
    program = Path(os.environ["PROCESSION_POSTGRES_STATE"]) / "bin/psql"
    return subprocess.run([program, "-XAtc", sql, url], stdout=subprocess.PIPE, text=True, check=True).stdout
