"""Statements about all rows of a table, or all seeds of a random test, in one test.

Invariant: a failure names every row that breaks the statement, not only the first one.
"""

from collections.abc import Callable, Iterable

import pytest


def failing[Row](check: Callable[[Row], object], rows: Iterable[Row]) -> list[str]:
    """The rows for which the assertions of a check fail, each with its reason. There must be at least one row.

    Other errors end the test at once, with a note that names the row.
    """
    found, rows = [], list(rows)
    assert rows, "a statement about no rows checks nothing"
    for row in rows:
        try:
            check(row)
        except (AssertionError, pytest.fail.Exception) as error:  # the second comes from `pytest.raises`
            found.append(f"{row!s:.200}: {error}")
        except Exception as error:
            error.add_note(f"This is about the row {row!s:.200}.")
            raise
    return found
