"""The performance targets, and how each result follows from the samples."""

from dataclasses import dataclass

from .cases import (
    AT_BASELINE,
    BARE,
    BASELINE,
    BATCHED,
    CONCURRENCIES,
    EXACTLY_ONCE,
    HEADINGS,
    OURS,
    SLOTS,
    TRANSACTIONAL,
)
from .results import Sample, Spread

# A contender and the key of one of its figures.
Figure = tuple[str, str]


@dataclass(frozen=True)
class Target:
    path: str
    unit: str
    goal: float
    case: str
    figure: Figure
    divisor: Figure | None = None
    is_upper_limit: bool = False

    def result(self, samples: list[Sample]) -> Spread | None:
        """Ratios are taken within each run, because a disturbance tends to affect a whole run."""
        values = self._by_run(samples, self.figure)
        if self.divisor is not None:
            divisors = self._by_run(samples, self.divisor)
            values = {run: value / divisors[run] for run, value in values.items() if divisors.get(run)}
        return Spread.of(list(values.values()))

    def is_met(self, value: float) -> bool:
        return value <= self.goal if self.is_upper_limit else value >= self.goal

    def _by_run(self, samples: list[Sample], figure: Figure) -> dict[int, float]:
        contender, key = figure
        matching = (s for s in samples if (s.case, s.contender) == (self.case, contender))
        return {s.run: s.figures[key] for s in matching if key in s.figures}


def rate(path: str, goal: float, case: str, ours: str, other: str, label: str = "") -> Target:
    key = "records_per_s"
    return Target(path, f"Rate, relative to {label or other}", goal, case, (ours, key), (other, key))


def cost(path: str, unit: str, goal: float, case: str, key: str, ours: str, other: str) -> Target:
    return Target(path, unit, goal, case, (ours, key), (other, key), is_upper_limit=True)


LOOP = "a bare rdkafka loop"
FEW, MANY = "few-pending", "many-pending"
OPENED = [f"{size} GB, clean, {cache}" for size in ("0.1", "1", "4") for cache in ("warm", "cold")]

TARGETS = [
    rate("`Slots` on Kafka, no work", 0.4, "kafka-0ms", SLOTS, BARE, LOOP),
    *(
        Target(
            f"`Slots` on Kafka, {ms} ms", "Share of its barrier's bound, measured sleeps", 0.95,
            f"kafka-{ms}ms", (SLOTS, "ratio_to_measured_barrier"),
        )
        for ms in (1, 10)
    ),
    cost(
        "`Stream` API, no work", "CPU time, relative to a handler", 1.1,
        "consume-warm", "cpu_ns_per_record", f"{OURS} stream", OURS,
    ),
    *(
        rate(f"Kafka, no work, {turns:,} turns", 0.9, case, OURS, BARE, LOOP)
        for turns, case in sorted([(100, "kafka-0ms"), *((n, f"kafka-0ms-{n}") for n in CONCURRENCIES)])
    ),
    *(
        rate(f"One `{method}` at a time", 1.0, "append-one", ours, peer)
        for method, ours in (("send", OURS), ("send_blocking", "procession-blocking"))
        for peer in ("raft-engine", "okaywal")
    ),
    *(
        target
        for method, ours, suffix, goal in (("send", OURS, "", 0.8), ("send_many", "procession-many", BATCHED, 1.0))
        for target in (
            rate(f"Keeping everything, `{method}`", 0.9, "append-in-flight", ours + suffix, "raw-growing" + suffix),
            rate(f"With retention, `{method}`", goal, "append-retained", ours, "okaywal"),
            Target(f"With retention, `{method}`", "p99 µs", 3000, "append-retained", (ours, "p99_us"), is_upper_limit=True),
        )
    ),
    rate("Cold read, 4 KiB records", 0.9, "consume-cold", OURS, "bare-read", "a bare checksummed read"),
    cost(
        "Warm read, no work", f"CPU time, relative to {BASELINE}", 0.5,
        "consume-warm", "cpu_ns_per_record", OURS, OURS + AT_BASELINE,
    ),
    rate("Redrive", 0.5, "redrive", "redriven", "first-time", "first delivery"),
    *(
        cost(f"Open, {log}", f"Time, relative to {BASELINE}", 0.2, "open", "open_ms", log, log + AT_BASELINE)
        for log in OPENED
    ),
    Target(
        "Handoff, p99", "Time, relative to one turn and two syncs", 1.5,
        "handoff", (OURS, "pause_p99_ms"), (OURS, "turn_and_2_syncs_p99_ms"), is_upper_limit=True,
    ),
    Target(
        "1,000,000 waiting groups", "MB above the payload", 250,
        "memory", ("waiting", "above_payload_mb"), is_upper_limit=True,
    ),
    *(
        Target(f"Kafka, 100 ms, {keys}", "Share of the ideal, nominal sleeps", 0.99, case, (OURS, "ratio_to_ideal"))
        for keys, case in (("5,000 keys", "kafka-100ms"), ("unique keys", "kafka-100ms-unique"))
    ),
    rate("CPU-bound handler, two workers", 1.9, "workers", "procession-2", "procession-1", "one worker"),
    *(
        target
        for ours, ratio in (("producer", 2), ("send_all_in", 1.3))
        for target in (
            rate(f"PostgreSQL, `{ours}`", ratio, "postgres-batches", ours, "pgmq-rr"),
            Target(f"PostgreSQL, `{ours}`", "Records/s", 30_000, "postgres-batches", (ours, "records_per_s")),
        )
    ),
    rate("PostgreSQL, one record per transaction", 1, "postgres-singles", "send_in", "pgmq-head"),
    rate("PostgreSQL, a blocked key", 0.9, "postgres-blocked", "producer-behind-1000000", "producer", "none"),
    rate("PostgreSQL, `send_in`", 0.8, "postgres-send", "send_in", "insert", "a plain `INSERT`"),
    rate("PostgreSQL, an old snapshot", 0.7, "postgres-snapshot", "snapshot-held", "no-snapshot", "none"),
    *(
        Target(f"PostgreSQL, {path}", HEADINGS[key], goal, f"postgres-{case}", (contender, key), is_upper_limit=True)
        for path, goal, case, contender, key in (
            ("from a commit to its turn", 25_000, "latency", "1,000/s", "p99_us"),
            ("an idle member", 10, "idle", OURS, "statements_per_s"),
            ("100 idle logs", 20, "idle", "100-logs", "server_cpu_ms_per_s"),
            ("100 idle logs", 100, "idle", "100-logs", "wal_mb_per_day"),
            ("a lease of 10 s", 11_000, "takeover", OURS, "takeover_ms"),
        )
    ),
    rate("A shared handle in the primary", 0.9, "sharing-send", "primary", "unshared"),
    rate("HTTP push, no work", 0.8, "http-0ms", OURS, "bare", "a bare client loop"),
    rate("HTTP push, 10 ms", 0.9, "http-10ms", OURS, "ideal", "the ideal"),
    Target("HTTP push, 1,000,000 waiting", "Peak RSS, MiB", 100, "http-memory", ("1000000-keys", "rss_mb"), is_upper_limit=True),
    rate("Kafka, exactly once", 0.9, "kafka-exactly-once", EXACTLY_ONCE, OURS, "no outputs"),
    rate("Kafka, exactly once", 5, "kafka-exactly-once", EXACTLY_ONCE, TRANSACTIONAL),
    rate("Inbox, group commit", 2, "sql-inbox", "group-commit", "bare", "the transaction without it"),
    cost("Many pending timers", "Time to set one, relative to few", 1.1, "sql-timers", "set_per_s", FEW, MANY),
    cost("Many pending timers", "Peak RSS, relative to few", 1.1, "sql-timers", "rss_mb", MANY, FEW),
    Target("Many pending timers", "Lateness p99, ms", 250, "sql-timers", (MANY, "delay_p99_ms"), is_upper_limit=True),
    Target("Timers due at once", "Records/s", 20_000, "sql-timers", ("due-at-once", "records_per_s")),
]
