"""How far a check looks, which decides whether a reload may give it an excerpt (see `config.excerpt`).

Invariant: a check that declares no scope always gets the whole file.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any, NamedTuple

from balancer.config.schema.file import File


class Scope(Enum):
    UNDECLARED = auto()
    ONE_PART = auto()  # one route or pool at a time, with the pools that it names and the other sections
    RELATED_PARTS = auto()  # several routes or pools, but only by the relations that `excerpt.selection` follows
    WHOLE_RESULT = auto()  # the converted configuration, which has the omitted parts too


class Check[Run](NamedTuple):
    """`looks_further` says whether the check leaves its scope in a file."""

    run: Run
    scope: Scope = Scope.UNDECLARED
    looks_further: Callable[[File], bool] | None = None


def need_whole_file(checks: Iterable[Check[Any]], file: File) -> bool:
    return any(
        each.scope is Scope.UNDECLARED or (each.looks_further is not None and each.looks_further(file))
        for each in checks
    )
