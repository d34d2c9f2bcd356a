"""Plots the samples: a row for each measure, and a column for each backend."""

from html import escape

from verdict import GROWS_BY_DESIGN, MEASURES, Measure, judge

# The seconds and the value of each sample, by backend and column.
Series = dict[tuple[str, str], list[tuple[float, float]]]

BACKENDS = {"file": "File log", "postgres": "PostgreSQL", "kafka": "Kafka"}
WIDTH, TOP, LEFT = 980, 92, 214
COLUMN, ROW, PANEL_WIDTH, PANEL_HEIGHT = 258, 72, 216, 58
FLAT, GROWS, GREY = "#0072b2", "#d55e00", "#666"


def draw(series: Series) -> str:
    bottom = TOP + ROW * len(MEASURES)
    title, size = "Resources of a long-lived member", f'width="{WIDTH}" height="{bottom + 20}"'
    minutes = max(1, round(max((points[-1][0] for points in series.values()), default=0) / 60))
    legend = "Black lines are the medians of the middle and the last third. Axes start at 0, and cut off the top 1%."
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {bottom + 20}"',
        ' font-family="Helvetica, Arial, sans-serif" font-size="13">',
        f"<title>{title}</title>",
        f'<rect {size} fill="#fff"/>',
        f'<text x="16" y="28" font-size="17" font-weight="bold" fill="#222">{title}</text>',
        text(16, 48, legend),
    ]
    for row, measure in enumerate(MEASURES):
        parts.append(text(16, TOP + ROW * row + PANEL_HEIGHT / 2 + 4, measure.title))
    for column, (backend, name) in enumerate(BACKENDS.items()):
        x = LEFT + COLUMN * column
        parts.append(text(x + PANEL_WIDTH / 2, TOP - 12, name, anchor="middle"))
        for third in range(4):
            label = f"{minutes} min" if third == 3 else f"{minutes * third / 3:.3g}"
            parts.append(text(x + PANEL_WIDTH * third / 3, bottom + 4, label, anchor="middle", colour=GREY))
        for row, measure in enumerate(MEASURES):
            points = series.get((backend, measure.column), [])
            if len(points) >= 6:
                parts.append(f'<g transform="translate({x} {TOP + ROW * row})">')
                parts += [*draw_panel(backend, measure, points, minutes), "</g>"]
    return "\n".join([*parts, "</svg>", ""])


def draw_panel(backend: str, measure: Measure, points: list[tuple[float, float]], minutes: int) -> list[str]:
    values = [value for _, value in points]
    top = float(f"{1.2 * sorted(values)[len(values) * 99 // 100]:.2g}") or 1

    def y(value: float) -> str:
        return f"{PANEL_HEIGHT * (1 - min(value / top, 1)):.1f}"

    verdict, third = judge(values, measure), PANEL_WIDTH // 3
    is_exempt = (backend, measure.column) in GROWS_BY_DESIGN
    colour = GREY if is_exempt else GROWS if verdict.grows else FLAT
    line = " ".join(f"{PANEL_WIDTH * seconds / 60 / minutes:.1f},{y(value)}" for seconds, value in points)
    parts = [
        f'<rect width="{PANEL_WIDTH}" height="{PANEL_HEIGHT}" fill="#f5f5f5"/>',
        f'<path d="M{third} 0v{PANEL_HEIGHT}M{2 * third} 0v{PANEL_HEIGHT}" stroke="#ddd"/>',
        text(-4, 10, number(top), anchor="end", colour=GREY),
        f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="0.8"/>',
    ]
    if is_exempt:
        return [*parts, text(6, 16, "unlimited retention", colour=GREY)]
    medians = f"M{third} {y(verdict.middle)}h{third}M{2 * third} {y(verdict.last)}h{third}"
    return [*parts, f'<path d="{medians}" stroke="#222" stroke-width="1.2"/>']


def number(value: float) -> str:
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def text(x: float, y: float, content: str, anchor: str = "start", colour: str = "#222") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}" fill="{colour}">{escape(content)}</text>'
