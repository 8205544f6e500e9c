"""Comparisons as an SVG picture: a panel for each one, with a bar for each contestant. Bars begin at 0.

The picture has its own background, so it is readable on light and on dark pages.
"""

from collections.abc import Iterator, Sequence
from html import escape

from loadtest.benchmarks.comparisons import Comparison, number
from loadtest.benchmarks.rows import PRODUCTS, product_of
from loadtest.harness.proxies import OURS

_COLUMNS = 2
_PANEL, _NAMES, _BARS = 400, 165, 175  # widths in pixels
_ROW, _HEAD = 17, 38  # heights in pixels
_OURS, _OTHER_OF_OURS, _PEER = "#0b62c4", "#9cc3ee", "#a0a0a0"


def plot(comparisons: Sequence[Comparison]) -> str:
    """The text of the SVG file."""
    top, parts = 0, []
    for first in range(0, len(comparisons), _COLUMNS):
        side_by_side = comparisons[first : first + _COLUMNS]
        for column, one in enumerate(side_by_side):
            parts += (f'<g transform="translate({column * _PANEL + 12} {top})">', *_panel(one), "</g>")
        top += _HEAD + _ROW * max(len(one.row) for one in side_by_side)
    width, height = _COLUMNS * _PANEL + 12, top + 12
    size = f'width="{width}" height="{height}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {height}" font-family="sans-serif"'
    background = f'<rect {size} rx="6" fill="#fff"/>'
    return "\n".join((f'{opening} font-size="12" fill="#222">', background, *parts, "</svg>\n"))


def _panel(one: Comparison) -> Iterator[str]:
    title, unit = escape(one.measure.title), escape(one.measure.unit)
    yield f'<text y="28"><tspan font-weight="bold">{title}</tspan> ({unit})</text>'
    longest = max(map(one.average, one.row)) or 1.0

    def place(value: float) -> float:
        return round(_BARS * min(max(value / longest, 0.0), 1.08), 1)

    products = list(PRODUCTS)
    for index, name in enumerate(sorted(one.row, key=lambda name: (products.index(product_of(name)), name))):
        value, low, high = one.average(name), min(one.row[name]), max(one.row[name])
        colour = _OURS if name == one.ours else _OTHER_OF_OURS if product_of(name) == OURS else _PEER
        end = place(value)
        yield f'<g transform="translate({_NAMES} {_HEAD + index * _ROW})">'
        yield f'<text x="-6" y="10" text-anchor="end">{escape(PRODUCTS.get(name, name))}</text>'
        yield f'<rect width="{max(end, 1)}" height="12" fill="{colour}"/>'
        if low < high:
            end = place(high)
            yield f'<path d="M{place(low)} 6H{end}" stroke="#222"/>'
        yield f'<text x="{end + 5:.1f}" y="10">{number(value)}</text></g>'
