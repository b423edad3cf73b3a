"""Plots the figures of the scale benchmark as SVG."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

from bench.scale.measure import QUANTITIES, TARGET_SIZES, Quantity, shown

COLUMNS = 3
WIDTH = 290  # width of one panel
HEIGHT = 190  # height of one panel
LEFT = 46  # left margin
RIGHT = 22  # right margin
TOP = 40  # top margin
BOTTOM = 30  # bottom margin
MEASURED = "#0b62a4"
TARGET = "#b3401c"
GRID = "#dddddd"


def picture(figures: Mapping[int, Mapping[str, float]]) -> str:
    """Returns the SVG. `figures` is keyed by the number of hosts, and then by the keys of QUANTITIES."""
    sizes = sorted({*figures, *TARGET_SIZES})
    panels = [
        "".join(
            _panel(
                quantity,
                sizes,
                {size: size_figures[name] for size, size_figures in sorted(figures.items()) if size_figures.get(name)},
            )
        )
        for name, quantity in QUANTITIES.items()
    ]
    legend = [("● measured", MEASURED), ("○ target", TARGET), ("hosts from left to right;", "black")]
    legend.append(("both axes are logarithmic", "black"))
    panels.append(
        "".join(_text(LEFT, 70 + 20 * row, label, "start", colour) for row, (label, colour) in enumerate(legend))
    )
    width = COLUMNS * WIDTH
    height = math.ceil(len(panels) / COLUMNS) * HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" style="font: 11px sans-serif">',
        f'<rect width="{width}" height="{height}" fill="white"/>',
    ]
    for number, panel in enumerate(panels):
        lines.append(f'<g transform="translate({number % COLUMNS * WIDTH} {number // COLUMNS * HEIGHT})">{panel}</g>')
    return "\n".join([*lines, "</svg>"])


def _panel(quantity: Quantity, sizes: Sequence[int], values: Mapping[int, float]) -> Iterator[str]:
    targets = dict(zip(TARGET_SIZES, quantity.targets, strict=False))
    powers = [math.log10(value) for value in (*values.values(), *quantity.targets)] or [0]
    low = math.floor(min(powers))
    high = math.floor(max(powers)) + 1

    def x(size: int) -> float:
        return round(LEFT + math.log(size / sizes[0], sizes[-1] / sizes[0]) * (WIDTH - LEFT - RIGHT), 1)

    def y(value: float) -> float:
        return round(TOP + (high - math.log10(value)) / (high - low) * (HEIGHT - TOP - BOTTOM), 1)

    yield f'<g font-weight="bold">{_text(WIDTH / 2, 20, f"{quantity.label}, {quantity.unit}")}</g>'
    for level in (10.0**power for power in range(low, high + 1)):
        yield f'<path d="M{LEFT} {y(level)}H{WIDTH - RIGHT}" stroke="{GRID}"/>'
        yield _text(LEFT - 8, y(level) + 4, f"{level:g}", "end", "gray")
    for size in sizes:
        yield _text(x(size), HEIGHT - BOTTOM + 16, f"{size:,}", ink="gray")
    for size, target in targets.items():
        yield f'<circle cx="{x(size)}" cy="{y(target)}" r="4" fill="none" stroke="{TARGET}" stroke-width="1.5"/>'
    points = " ".join(f"{x(size)},{y(value)}" for size, value in values.items())
    yield f'<polyline points="{points}" fill="none" stroke="{MEASURED}" stroke-width="2"/>'
    for size, value in values.items():
        yield f'<circle cx="{x(size)}" cy="{y(value)}" r="3" fill="{MEASURED}"/>'
        is_below_target = value < targets.get(size, 0)
        yield _text(x(size) + 4, y(value) + (15 if is_below_target else -8), shown(value), ink=MEASURED)


def _text(x: float, y: float, label: str, anchor: str = "middle", ink: str = "black") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}" fill="{ink}">{label}</text>'
