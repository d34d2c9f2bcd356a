"""Decides whether a series of samples grows."""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median, quantiles


@dataclass(frozen=True)
class Measure:
    column: str
    title: str
    # A rise up to the larger of these two is noise, however steady the series is.
    absolute: float
    relative: float


MEASURES = [
    Measure("rss_mib", "Anonymous RSS, MiB", 2, 0),
    Measure("threads", "Threads", 1, 0),
    Measure("descriptors", "Descriptors", 2, 0),
    Measure("source_mib", "Source log, MiB", 1.5, 0.1),
    Measure("parked_mib", "Park log, MiB", 0.125, 0.1),
    Measure("state_mib", "Other log storage, MiB", 0.125, 0.1),
    Measure("timers_mib", "Timers and inbox, MiB", 0.125, 0.1),
    Measure("commit_bytes", "Stored progress, bytes", 32, 0.1),
    Measure("p50_ms", "Median latency, ms", 10, 0.5),
    Measure("p99_ms", "p99 latency, ms", 100, 0.5),
    Measure("cpu_percent", "CPU, % of a core", 1, 0.5),
]
# The guide prescribes unlimited retention for a park topic.
GROWS_BY_DESIGN = {("kafka", "parked_mib")}
# Kafka keeps progress and members in its internal topics.
NOT_SAMPLED = {("kafka", "state_mib")}
# Other processes can raise these for minutes.
TIMINGS = {"p50_ms", "p99_ms", "cpu_percent"}


@dataclass(frozen=True)
class Verdict:
    middle: float
    last: float
    noise: float
    # The lowest sample at the end, minus the highest of the middle third. Medians miss growth that starts late.
    late_rise: float

    @property
    def grows(self) -> bool:
        return max(self.last - self.middle, self.late_rise) > self.noise


def judge(values: Sequence[float], measure: Measure) -> Verdict:
    """Compares the medians of the last two thirds of evenly spaced samples.

    The interquartile range of a steady rise is half of its gain per third, so a leak cannot pass as its own noise.
    """
    third = len(values) // 3
    middle, last = values[-2 * third : -third], values[-third:]
    low, centre, high = quantiles(middle, n=4)
    noise = max(high - low, measure.absolute, measure.relative * centre)
    late_rise = 0 if measure.column in TIMINGS else min(last[-1 - third // 10 :]) - max(middle)
    return Verdict(centre, median(last), noise, late_rise)


def is_complete(samples: Sequence[tuple[float, float]], end_s: float, every_s: float) -> bool:
    """Whether at least half of the samples that are due in the last third exist and are above zero."""
    found = sum(seconds > end_s * 2 / 3 and value > 0 for seconds, value in samples)
    return len(samples) >= 6 and found >= end_s / 3 / every_s / 2
