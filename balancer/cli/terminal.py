"""Output for people: the console for tables, and the removal of control characters from texts."""

from typing import Final

from rich.console import Console

# The maximum width of tables in a file or a pipe. Lines can be shorter, because they have no spaces at their end.
WIDTH_PIPED: Final = 250


def table_console() -> Console:
    console = Console()
    return console if console.is_terminal else Console(width=WIDTH_PIPED)


def printable(text: str) -> str:
    """Replace control characters. Otherwise, text from a backend or a label could control the user's terminal."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else "?" for char in text)
