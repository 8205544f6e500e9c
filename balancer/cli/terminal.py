"""Output for people: the console for tables, and the removal of control characters from texts."""

import os
from collections.abc import Sequence
from copy import copy
from typing import Any, Final

import click
lazy from rich.console import Console  # rich takes a fifth of a command's start
lazy from rich.table import Column, Table

# The maximum width of tables in a file or a pipe. Lines can be shorter, because they have no spaces at their end.
WIDTH_PIPED: Final = 250


def table_console() -> Console:
    console = Console(emoji=False)  # `:100:` in an IPv6 address is no emoji
    return console if console.is_terminal else Console(emoji=False, width=WIDTH_PIPED)


def print_table(console: Console, table: Table) -> None:
    """Cut no cell. Columns that do not fit into the terminal continue below, beside a copy of the first column."""
    groups = _column_groups(console, table) if console.is_terminal else [table.columns]
    for columns in groups:
        part = copy(table)
        part.columns = []
        part.rows = []
        for column in columns:
            part.add_column(
                column.header, style=column.style, justify=column.justify, min_width=column.min_width, overflow="fold"
            )
        for row in zip(*(column.cells for column in columns), strict=True):
            part.add_row(*row)
        if columns is not groups[0]:
            part.title = None
            console.print()
        if columns is not groups[-1]:
            part.caption = None
        console.print(part)


def _column_groups(console: Console, table: Table) -> list[list[Column]]:
    _, right, _, left = table.padding

    def width(column: Column) -> int:
        widest = max(console.measure(cell).maximum for cell in (column.header, *column.cells))
        return max(widest, column.min_width or 0) + left + right

    first, *others = table.columns
    room = console.width - min(width(first), console.width // 2)  # a very long name is folded
    groups = [[first]]
    used = 0
    for column in others:
        needed = width(column)
        if used and used + needed > room:
            groups.append([first])
            used = 0
        groups[-1].append(column)
        used += needed
    return groups


def print_plain_table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """A table of `rich` is too slow for thousands of rows, and would cut ids and paths."""
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]
    for row in (headings, *rows):
        click.echo(printable("  ".join(map(str.ljust, row, widths, strict=False)).rstrip()))


def styled(text: str, **style: Any) -> str:
    """Like `click.style`, unless the user has turned colours off."""
    is_plain = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
    return text if is_plain else click.style(text, **style)


def printable(text: str) -> str:
    """Replace control characters. Otherwise, text from a backend or a label could control the user's terminal."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else "?" for char in text)
