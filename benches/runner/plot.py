"""The plot of each result against its target."""

import math
from html import escape

from .results import Sample
from .tables import goal, number
from .targets import TARGETS, Target

WIDTH, TOP, ROW = 980, 96, 22
LEFT, RIGHT = 550, 830
# The axis covers 2**-DOUBLINGS to 2**DOUBLINGS times the target.
DOUBLINGS = 2
MET, MISSED, GREY = "#0072b2", "#d55e00", "#666"


def draw(samples: list[Sample]) -> str:
    bottom = TOP + ROW * len(TARGETS)
    title, size = "Results against their targets", f'width="{WIDTH}" height="{bottom + 34}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {bottom + 34}"',
        ' font-family="Helvetica, Arial, sans-serif" font-size="13">',
        f"<title>{title}</title>",
        f'<rect {size} fill="#fff"/>',
        f'<text x="16" y="28" font-size="17" font-weight="bold" fill="#222">{title}</text>',
        text(16, 48, "Dots are medians and lines span the runs. Hollow dots miss their target. Right is better."),
        text(RIGHT + 66, TOP - 8, "Result", anchor="end"),
        text(WIDTH - 16, TOP - 8, "Target", anchor="end"),
    ]
    parts += [f'<rect y="{y}" width="{WIDTH}" height="{ROW}" fill="#f5f5f5"/>' for y in range(TOP, bottom, 2 * ROW)]
    for factor in (2.0**power for power in range(-DOUBLINGS, DOUBLINGS + 1)):
        x, colour = position(factor), "#222" if factor == 1 else "#ddd"
        parts.append(f'<path d="M{x} {TOP}V{bottom}" stroke="{colour}"/>')
        bound = {-DOUBLINGS: "≤ ", DOUBLINGS: "≥ "}.get(round(math.log2(factor)), "")
        label = "Target" if factor == 1 else f"{bound}{factor:g}×"
        parts += [text(x, y, label, anchor="middle") for y in (TOP - 8, bottom + 18)]
    for index, target in enumerate(TARGETS):
        parts += draw_row(target, samples, TOP + ROW * index + ROW // 2)
    return "\n".join([*parts, "</svg>", ""])


def draw_row(target: Target, samples: list[Sample], y: int) -> list[str]:
    parts = [
        text(16, y + 4, target.path.replace("`", "")),
        text(240, y + 4, target.unit, colour=GREY),
        text(WIDTH - 16, y + 4, goal(target), anchor="end"),
    ]
    spread = target.result(samples)
    if spread is None:
        return [*parts, text(RIGHT + 66, y + 4, "none", anchor="end", colour=GREY)]
    x, low, high = (position(score(target, value)) for value in (spread.median, spread.low, spread.high))
    colour, fill = (MET, MET) if target.is_met(spread.median) else (MISSED, "#fff")
    return [
        *parts,
        f'<path d="M{low} {y}H{high}" stroke="{colour}" stroke-width="2"/>',
        f'<circle cx="{x}" cy="{y}" r="4" fill="{fill}" stroke="{colour}" stroke-width="2"/>',
        text(RIGHT + 66, y + 4, number(spread.median), anchor="end", colour=colour),
    ]


def score(target: Target, value: float) -> float:
    """How many times better than its target a value is."""
    if not target.is_upper_limit:
        return value / target.goal
    return target.goal / value if value > 0 else math.inf


def position(factor: float) -> float:
    power = math.log2(min(max(factor, 2.0**-DOUBLINGS), 2.0**DOUBLINGS))
    return round((LEFT + RIGHT) / 2 + power / DOUBLINGS * (RIGHT - LEFT) / 2, 1)


def text(x: float, y: float, content: str, anchor: str = "start", colour: str = "#222") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}" fill="{colour}">{escape(content)}</text>'
