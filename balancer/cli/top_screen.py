"""Turns a picture of the daemon into the lines that `balancer top` shows. No I/O.

Invariant: no line is wider than the screen, and no line contains a control character.
"""

from collections.abc import Iterator, Sequence
from math import ceil
from textwrap import wrap
from typing import Literal, NamedTuple, get_args

import msgspec
from rich.cells import cell_len, chop_cells, set_cell_size
from rich.text import Text

from balancer.admin.cache import summary
from balancer.admin.coordination import CoordinationStatus
from balancer.admin.history import Curves
from balancer.admin.overview import Order, Row
from balancer.admin.problems.kinds import Problem
from balancer.admin.traffic import PARTS, Part
from balancer.cli.pool_lines import milliseconds, rate, share
from balancer.cli.status import problem_lines
from balancer.cli.terminal import printable
from balancer.cli.top_data import Event, Picture, rows_of
from balancer.telemetry.last_minute import SECONDS

View = Literal["all", "problems", "listeners", "routes", "pools", "backends", "events", "cluster"]
VIEWS: tuple[View, ...] = get_args(View)

PROBLEMS_ONCE, EVENTS_ONCE = 20, 10  # limits for the view `all` if the height has no limit
_BY_NEED: tuple[View, ...] = ("pools", "backends", "cluster", "events", "listeners", "routes")
"""The sections in the order of their importance. If the screen is too small, the last sections are left out."""

# The columns after the name. Each has its width, and the sort order that belongs to it.
_COLUMNS = (
    ("state", 12, ""),
    ("req/s", 6, "requests"),
    ("errors", 6, "errors"),
    ("p50", 7, ""),
    ("p99", 7, "latency"),
    ("flight", 6, "in_flight"),
)
_WIDE_COLUMNS = (("4xx", 6, ""), ("in/s", 7, ""), ("out/s", 7, ""))  # each needs room beside the name and the plot
_NOTE = ("rule or last check", 56, "")
_NAME_MIN, _PLOT_MIN, _PLOT_MAX = 19, 9, 60
_TONE_STYLES = {"good": "green", "unknown": "blue", "warning": "yellow", "bad": "red"}
_BARS, _ASCII_BARS = " ▁▂▃▄▅▆▇", " .:-=+*#"
_LEVEL_STYLES = {"warning": "yellow", "error": "red"}


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """What the screen shows.

    `height` is None for no limit. If only one section is shown, its first `scrolled` lines are skipped.
    """

    width: int = 80
    height: int | None = None
    view: View = "all"
    order: Order = "problems"
    scrolled: int = 0
    only_ascii: bool = False


class _Section(NamedTuple):
    """The lines below a title. `total` counts all lines, including those that were not fetched."""

    title: str
    headings: Text
    lines: list[Text]
    total: int


def screen(picture: Picture, url: str, settings: Settings, failure: str = "") -> list[Text]:
    """Return all lines of the screen. `failure` is the reason why `picture` is out of date, or ""."""
    overview, height = picture.overview, settings.height
    title = f"balancer at {url}, generation {overview.generation}"
    clock = f"{overview.time[11:19]} UTC"
    lines = [Text(f"{_fitted(title, settings.width - len(clock) - 1)} {clock}", "bold")]
    if failure:
        lines += [Text(line, "bold red") for line in _wrapped(f"these values are old: {failure}", settings.width)]
    room = None if height is None else height - len(lines) - 1
    if settings.view == "all":
        lines += _all(picture, settings, room)
    else:
        section = _section(picture, settings, settings.view)
        lines += _shown(section, settings, None if room is None else room - 1, settings.scrolled)
    if height is not None:
        lines = [*(lines + [Text()] * height)[: height - 1], _keys(settings)]
    for line in lines:
        line.truncate(settings.width, overflow="crop")
        line.rstrip()
    return lines


def last_scrolled(picture: Picture, settings: Settings) -> int:
    """Return the highest useful value of `scrolled`."""
    if settings.view == "all" or settings.height is None:
        return 0
    return max(len(_section(picture, settings, settings.view).lines) - (settings.height - 3), 0)


def _all(picture: Picture, settings: Settings, room: int | None) -> list[Text]:
    """Return the first problems, and then the first lines of each section. Together they have at most `room` lines."""
    lines = _first_problems(picture, settings.width, room)
    if picture.overview.cache is not None:
        lines += [Text(line) for line in _wrapped(f"cache: {summary(picture.overview.cache)}", settings.width)]
    sections = {view: each for view in _BY_NEED if (each := _section(picture, settings, view)).lines}
    if not picture.coordination.enabled:
        del sections["cluster"]
    sizes = {view: len(section.lines) for view, section in sections.items()}
    if room is not None:
        sizes = _shares(sizes, room - len(lines))
    elif "events" in sizes:
        sizes["events"] = min(sizes["events"], EVENTS_ONCE)
    for view in VIEWS:
        if view in sizes:
            lines += [Text()] if room is None else []
            lines += _shown(sections[view], settings, sizes[view], 0)
    return lines


def _shares(wanted: dict[View, int], room: int) -> dict[View, int]:
    """Deal out the `room` lines to the sections, one line at a time. Each section also needs a line for its title."""
    sizes = dict.fromkeys(list(wanted)[: max(room // 2, 0)], 1)
    room -= 2 * len(sizes)
    while room > 0 and (growing := [view for view, size in sizes.items() if size < wanted[view]][:room]):
        sizes |= {view: sizes[view] + 1 for view in growing}
        room -= len(growing)
    return sizes


def _shown(section: _Section, settings: Settings, size: int | None, scrolled: int) -> list[Text]:
    """Return the title of a section, and at most `size` of its lines."""
    lines = section.lines[scrolled:][: None if size is None else max(size, 0)]
    title = section.title
    if lines and len(lines) < section.total:
        title += f" {f'{scrolled + 1}-' if scrolled else ''}{scrolled + len(lines)} of {section.total:,}"
    heading = Text(style="reverse").append(_fitted(title, settings.width - section.headings.cell_len))
    return [heading.append_text(section.headings), *lines]


def _section(picture: Picture, settings: Settings, view: View) -> _Section:
    for part in PARTS:
        if view == f"{part}s":
            return _table(picture, settings, part)
    if view == "problems":
        lines = _problems(picture.overview.problems, settings.width) or [Text("no problems", "green")]
    elif view == "events":
        lines = [line for each in reversed(picture.events) for line in _event(each, settings)]
    else:
        lines = [
            Text(part, style)
            for text, style in _coordination(picture.coordination)
            for part in _wrapped(text, settings.width)
        ]
    return _Section(view, Text(), lines, len(lines))


def _keys(settings: Settings) -> Text:
    text = f"q quit  s sort: {settings.order}  1-{len(VIEWS)} or tab view: {settings.view}"
    return Text(text if settings.view == "all" else f"{text}  up/down scroll", "dim")


# ---- problems


def _first_problems(picture: Picture, width: int, room: int | None) -> list[Text]:
    """Return as many whole problems as fit into half of `room`. The first problem alone may fill the whole `room`."""
    problems, total = picture.overview.problems, picture.overview.problems_total
    if not problems:
        return [Text("no problems", "green")]
    count = min(len(problems), PROBLEMS_ONCE)
    lines = _problems(problems[:count], width)
    if room is not None:
        problems = [msgspec.structs.replace(each, details=each.details[:1]) for each in problems[:count]]
        while len(lines := _problems(problems[:count], width)) > room // 2 and count > 1:
            count -= 1
    if count < total:
        where = "`balancer status --all`" if room is None else "the key 2"
        lines.append(Text(f"and {total - count:,} more; {where} shows them", "red"))
    return lines


def _problems(problems: Sequence[Problem], width: int) -> list[Text]:
    return [
        Text(part, "" if line.startswith(" ") else "bold red")
        for line in problem_lines(problems)
        for part in _wrapped(line, width)
    ]


def _wrapped(text: str, width: int) -> list[str]:
    """Break a text into lines. Further lines are indented a little more than the first one."""
    words = text.lstrip(" ")
    indent = " " * (len(text) - len(words))  # as part of the text, it would vanish before a long word
    lines = wrap(
        printable(words), max(width, 20), initial_indent=indent, subsequent_indent=f"{indent}  ", break_on_hyphens=False
    )
    return [part for line in lines for part in chop_cells(line, max(width, 20))]  # some characters take two cells


# ---- tables


def _table(picture: Picture, settings: Settings, part: Part) -> _Section:
    columns = [*_COLUMNS, *_WIDE_COLUMNS, _NOTE]
    while len(columns) > len(_COLUMNS) and _width_of(columns) + _NAME_MIN + _PLOT_MIN >= settings.width:
        columns.pop()
    while (free := settings.width - _width_of(columns)) < _NAME_MIN and len(columns) > 1:
        columns.pop()
    longest = max((cell_len(row.name) for each in PARTS for row in rows_of(picture.overview, each).rows), default=0)
    plot = min(max(free - max(longest, _NAME_MIN) - 1, _PLOT_MIN), _PLOT_MAX) if free > _NAME_MIN + _PLOT_MIN else 0
    name_width = max(free - plot - bool(plot), 1)
    rows, lines, points = rows_of(picture.overview, part), [], 0
    for row in rows.rows:
        line = Text().append(_fitted(row.name, name_width), "bold red" if row.troubled else "")
        for (cell, style), (heading, width, _) in zip(_cells(row), columns, strict=False):
            line.append(f" {_aligned(cell, heading, width)}", style)
        if plot and (curves := picture.curves.get((part, row.name))) is not None:
            values = _plotted(curves, settings.order)
            points = len(values)
            line.append(f" {_bars(values, plot, _ASCII_BARS if settings.only_ascii else _BARS)}", "cyan")
        lines.append(line)
    headings = Text()
    for heading, width, order in columns:
        headings.append(f" {_aligned(heading, heading, width)}", "bold" if order == settings.order else "")
    if plot:
        what = {"errors": "err/s", "latency": "p99"}.get(settings.order, "req/s")
        headings.append(" " + (f"{what} {ceil(points * SECONDS / 60)}m" if points else "").rjust(plot))
    return _Section(f"{part}s", headings, lines, rows.total)


def _width_of(columns: Sequence[tuple[str, int, str]]) -> int:
    return sum(width + 1 for _, width, _ in columns)


def _cells(row: Row) -> list[tuple[str, str]]:
    """Return the text and the style for each column."""
    lately = row.last_minute
    state = row.health.replace("_", " ")
    if len(state) > _COLUMNS[0][1]:
        state = state.replace(" of ", "/").replace(" unchecked", " ?")
    in_flight = "" if row.in_flight is None else str(row.in_flight)
    return [
        (state, _TONE_STYLES.get(row.tone, "")),
        (rate(lately.per_second), ""),
        (share(lately.errors / max(lately.requests, lately.errors)), "red") if lately.errors else ("0", ""),
        (milliseconds(lately.latency.p50_ms), ""),
        (milliseconds(lately.latency.p99_ms), ""),
        (f"{in_flight}+{row.queued}", "yellow") if row.queued else (in_flight, ""),
        (share(lately.client_errors / max(lately.requests, 1)) if lately.client_errors else "0", ""),
        (_byte_rate(lately.bytes_in, lately.seconds), ""),
        (_byte_rate(lately.bytes_out, lately.seconds), ""),
        (_note(row), ""),
    ]


def _byte_rate(count: int | None, seconds: float) -> str:
    if count is None:
        return ""
    value, units = count / seconds, ["B", "kB", "MB", "GB"]
    while value >= 999.5 and len(units) > 1:
        value, units = value / 1000, units[1:]
    return f"{rate(value)} {units[0]}"


def _note(row: Row) -> str:
    checks = [each.backend.last_check for each in row.entries if each.backend.last_check is not None]
    if checks:
        check = max(checks, key=lambda each: (not each.ok, each.time))
        return f"{check.time[11:19]} {check.result}, {milliseconds(check.ms)}"
    if row.udp is not None:
        return f"UDP: {row.udp.summary}"
    return f"{row.rule} -> {row.action}" if row.rule else ""


def _aligned(cell: str, heading: str, width: int) -> str:
    return _fitted(cell, width) if heading in ("state", _NOTE[0]) else cell.rjust(width)


def _plotted(curves: Curves, order: Order) -> list[float]:
    if order == "latency":
        return [value or 0.0 for value in curves.p99_ms]
    return curves.errors_per_second if order == "errors" else curves.per_second


def _bars(values: Sequence[float], width: int, bars: str) -> str:
    """Return a plot whose newest value is at the right. A bar that covers several values shows their maximum."""
    step = max(ceil(len(values) / width), 1)
    peaks = [max(values[max(end - step, 0) : end]) for end in range(len(values), 0, -step)]
    top = max(peaks, default=0.0) or 1.0
    return "".join(bars[ceil(peak / top * (len(bars) - 1))] for peak in reversed(peaks)).rjust(width)


def _fitted(text: str, width: int) -> str:
    """Return `text` in exactly `width` cells.

    A longer text is cut in the middle, because names often differ at the end.
    """
    text, width = printable(text), max(width, 1)
    if cell_len(text) > width:
        end = text[len(text) - width // 3 :]
        text = f"{set_cell_size(text, max(width - cell_len(end) - 1, 0))}~{end}"
    return set_cell_size(text, width)


# ---- events and the cluster


def _event(event: Event, settings: Settings) -> list[Text]:
    """Return the lines of an event. If the screen also shows other sections, return only one line."""
    # If the event names a backend, leave out the address: it is usually the same as the name.
    values = {name: value for name, value in event.fields.items() if name != "address" or "backend" not in event.fields}
    values |= {name: "; ".join(value) for name, value in values.items() if isinstance(value, list)}
    fields = " ".join(f"{name}={value}" for name, value in values.items() if value not in ("", None))
    repeats = f" ({event.count:,} times, last {event.time[11:19]})" if event.count > 1 else ""
    text = f"{(event.first_time or event.time)[11:19]} {event.event}{repeats} {fields}"
    lines = [printable(text)] if settings.view == "all" else _wrapped(text, settings.width)
    return [Text(line, _LEVEL_STYLES.get(event.level, "")) for line in lines]


def _coordination(status: CoordinationStatus) -> Iterator[tuple[str, str]]:
    """Yield the texts about the cluster, each with its style."""
    if not status.enabled:
        yield "this balancer belongs to no cluster", ""
        return
    members = ", ".join(
        each.name + (" (leader)" if each.leader else " (learner)" if each.learner else "") for each in status.members
    )
    yield f"members: {members or 'unknown'}{'' if status.leader else '; no leader'}", ""
    if status.error:
        yield f"not reached: {status.error}", "red"
    yield f"balancers: {', '.join(status.balancers) or 'unknown'}; locks: {status.locks_total:,}", ""
    for lock in status.locks:
        waiting = f"; waiting: {', '.join(lock.waiting)}" if lock.waiting else ""
        yield f"{lock.name}: held by {lock.holder}, token {lock.token}{waiting}", ""
    if status.locks_note:
        yield status.locks_note, "dim"
