#!/usr/bin/env python3
"""Plots the healthy keys' delay against a hot key's backlog, beside Parallel Consumer.

Builds both consumers, starts a broker (unless PROCESSION_KAFKA is set), measures, and writes
benches/kafka/hot-key.csv and docs/hot-key.svg, or with --tenants benches/target/noisy-tenant.csv and .svg.
Needs Linux, Rust, JDK 25 and Maven 3.10.
"""

import argparse
import csv
import json
import math
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
JAVA = HERE / "java"

# More than the longest backlog, so that Parallel Consumer never pauses the partition.
TUNED_BUFFER = 2_000_000
TUNED = (f"Parallel Consumer, tuned: messageBufferSize({TUNED_BUFFER:_})", "#767676")

WIDTH, HEIGHT = 760, 500
LEFT, RIGHT, TOP, BOTTOM = 80, 660, 150, 445
# The distance from the left side of the plot to the first backlog.
INSET = 30
LABEL_HEIGHT = 13


@dataclass(frozen=True)
class Figure:
    data: Path
    plot: Path
    title: str
    setup: str
    x_title: str
    y_title: str
    # The label and colour of each consumer.
    series: dict[str, tuple[str, str]]
    cap_seconds: int
    arguments: tuple[str, ...] = ()
    peer_arguments: tuple[str, ...] = ()


HOT_KEY = Figure(
    data=HERE / "hot-key.csv",
    plot=ROOT / "docs" / "hot-key.svg",
    title="Delay of 1,000 healthy keys behind one hot key",
    setup="One Kafka partition. The hot key takes 1 ms per record. Lower is better.",
    x_title="Backlog of the hot key (records)",
    y_title="Time until the healthy keys finish",
    series={
        "pc-default": ("Parallel Consumer 0.5.3.3, KEY order, default settings", "#d55e00"),
        "pc-tuned": TUNED,
        "procession": ("procession, default settings", "#0072b2"),
    },
    cap_seconds=20,
)
NOISY_TENANT = Figure(
    data=HERE.parent / "target" / "noisy-tenant.csv",
    plot=HERE.parent / "target" / "noisy-tenant.svg",
    title="Delay of 100 quiet tenants behind a noisy one",
    setup="One Kafka partition, 256 workers. Each noisy key has 5 records of 10 ms. Lower is better.",
    x_title="Backlog of the noisy tenant (records)",
    y_title="Delay of the quiet tenants, p99",
    series={
        "pc-default": ("Parallel Consumer 0.5.3.3, KEY order, default buffer", "#d55e00"),
        "pc-tuned": TUNED,
        "procession": ("procession without tenants", "#009e73"),
        "procession-tenants": ("procession with tenants", "#0072b2"),
    },
    cap_seconds=60,
    arguments=("--tenants",),
    peer_arguments=("--concurrency", "256"),
)


@dataclass(frozen=True)
class Point:
    consumer: str
    backlog: int
    delay_s: float
    capped: bool
    peak_rss_mib: int


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--cap-seconds",
        type=int,
        help="stop Parallel Consumer after this time at each point (default: 20, or 60 with --tenants)",
    )
    parser.add_argument("--tenants", action="store_true", help="plot a noisy tenant instead of a hot key")
    parser.add_argument("--no-build", action="store_true", help="use the existing builds")
    parser.add_argument("--plot-only", action="store_true", help="draw the existing data")
    args = parser.parse_args()
    figure = NOISY_TENANT if args.tenants else HOT_KEY
    data, plot = figure.data, figure.plot
    try:
        if not args.plot_only:
            if not args.no_build:
                build()
            data.write_text(measure(figure, args.cap_seconds or figure.cap_seconds))
        plot.write_text(draw(figure, read_points(data)), encoding="utf-8")
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"hot_key.py: {error}")
    print(f"{data.read_text()}\nwrote {plot}")


def build() -> None:
    cargo = ["cargo", "build", "--release", "-p", "scale", "--target-dir", "target"]
    subprocess.run(cargo, cwd=HERE.parent, check=True)
    maven = ["mvn", "-q", "-B", "compile", "dependency:copy-dependencies"]
    maven += ["-DoutputDirectory=libs", "-DincludeScope=runtime"]
    subprocess.run(maven, cwd=JAVA, stdout=sys.stderr, check=True)


def measure(figure: Figure, cap_seconds: int) -> str:
    classes = f"{JAVA}/target/classes:{JAVA}/libs/*"
    peer = ["java", "-Xmx2g", "-cp", classes, "pcbench.Main", "pc", "--order", "key", *figure.peer_arguments]
    command = [f"{ROOT}/scripts/kafka", "run", "--", f"{ROOT}/benches/target/release/scale"]
    command += ["hot-key", *figure.arguments, "--cap-seconds", str(cap_seconds)]
    command += ["--peer", "pc-default=" + json.dumps(peer)]
    command += ["--peer", "pc-tuned=" + json.dumps([*peer, "--buffer", str(TUNED_BUFFER)])]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def read_points(data: Path) -> list[Point]:
    return [
        Point(
            consumer=row["consumer"],
            backlog=int(row["backlog"]),
            # The data has a resolution of 1 ms, and a logarithmic axis has no zero.
            delay_s=max(float(row["delay_s"]), 0.001),
            capped=row["capped"] == "true",
            peak_rss_mib=int(row["peak_rss_mib"]),
        )
        for row in csv.DictReader(data.read_text().splitlines())
    ]


class Axes:
    """Maps backlogs and delays to pixels, both logarithmically."""

    def __init__(self, points: list[Point]) -> None:
        self.backlogs = sorted({point.backlog for point in points})
        delays = [math.log10(point.delay_s) for point in points]
        self.decades = range(math.floor(min(delays) - 0.1), math.ceil(max(delays) + 0.3) + 1)

    def x(self, backlog: int) -> float:
        first, last = self.backlogs[0], self.backlogs[-1]
        share = math.log(backlog / first) / math.log(last / first)
        return round(LEFT + INSET + share * (RIGHT - LEFT - INSET), 1)

    def y(self, delay_s: float) -> float:
        share = (math.log10(delay_s) - self.decades[0]) / (len(self.decades) - 1)
        return round(BOTTOM - share * (BOTTOM - TOP), 1)

    def draw(self, figure: Figure) -> list[str]:
        parts = []
        for decade in self.decades:
            y = self.y(10.0**decade)
            parts += [line(LEFT, y, RIGHT, y, "#ddd", width=1)]
            parts += [text(LEFT - 8, y + 4, duration(10.0**decade), anchor="end")]
        parts += [text(self.x(n), BOTTOM + 20, f"{n:,}", anchor="middle") for n in self.backlogs]
        parts += [text((LEFT + RIGHT) / 2, BOTTOM + 42, figure.x_title, anchor="middle")]
        title = text(-(TOP + BOTTOM) / 2, 22, figure.y_title, anchor="middle")
        return [*parts, f'<g transform="rotate(-90)">{title}</g>']


def draw(figure: Figure, points: list[Point]) -> str:
    axes = Axes(points)
    title = figure.title
    size = f'width="{WIDTH}" height="{HEIGHT}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {HEIGHT}"',
        ' font-family="Helvetica, Arial, sans-serif" font-size="13" stroke-width="2">',
        f"<title>{title}</title>",
        f'<rect {size} fill="#fff"/>',
        f'<text x="{LEFT}" y="28" font-size="17" font-weight="bold" fill="#222">{title}</text>',
        text(LEFT, 48, figure.setup),
        *axes.draw(figure),
    ]
    # Labels of lines that end close together move down.
    label_ys, lowest = {}, -math.inf
    for last in sorted((p for p in points if p.backlog == axes.backlogs[-1]), key=lambda p: -p.delay_s):
        lowest = label_ys[last.consumer] = max(axes.y(last.delay_s), lowest + LABEL_HEIGHT)
    legend_y = 72
    for consumer, (label, colour) in figure.series.items():
        series = [point for point in points if point.consumer == consumer]
        parts += draw_series(axes, series, colour, label_ys[consumer])
        memory = f"up to {max(point.peak_rss_mib for point in series):,} MiB RSS"
        parts += [marker(LEFT + 6, legend_y - 4, colour, capped=False)]
        parts += [text(LEFT + 20, legend_y, f"{label} ({memory})")]
        legend_y += 19
    cap = next((point.delay_s for point in points if point.capped), None)
    if cap is not None:
        note = f"Stopped after {duration(cap)} with healthy keys still waiting: the delay is longer"
        parts += [marker(LEFT + 6, legend_y - 4, "#222", capped=True)]
        parts += [text(LEFT + 20, legend_y, note)]
    return "\n".join([*parts, "</svg>", ""])


def draw_series(axes: Axes, series: list[Point], colour: str, label_y: float) -> list[str]:
    places = [(axes.x(point.backlog), axes.y(point.delay_s)) for point in series]
    # A line through capped points would suggest that the delay levels off.
    segments = zip(places, places[1:], series[1:])
    parts = [line(*start, *end, colour) for start, end, point in segments if not point.capped]
    parts += [marker(x, y, colour, point.capped) for (x, y), point in zip(places, series)]
    (x, _), last = places[-1], series[-1]
    label = ("over " if last.capped else "") + duration(last.delay_s)
    return [*parts, text(x + 12, label_y + 4, label, colour=colour)]


def marker(x: float, y: float, colour: str, capped: bool) -> str:
    if capped:
        return f'<path d="M{x} {y}m0 -7l7 12h-14z" fill="#fff" stroke="{colour}"/>'
    return f'<circle cx="{x}" cy="{y}" r="4.5" fill="{colour}"/>'


def line(x1: float, y1: float, x2: float, y2: float, colour: str, width: int = 2) -> str:
    return f'<path d="M{x1} {y1}L{x2} {y2}" stroke="{colour}" stroke-width="{width}"/>'


def text(x: float, y: float, content: str, anchor: str = "start", colour: str = "#222") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}" fill="{colour}">{content}</text>'


def duration(seconds: float) -> str:
    if seconds < 0.001:
        return f"{seconds * 1000:.1g} ms"
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{round(seconds, 1):,g} s"


if __name__ == "__main__":
    main()
