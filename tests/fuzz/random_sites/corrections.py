"""The intended differences from the baseline: the changelog's steps for a file, and the wrong results that are gone.

Any other difference breaks the promise that an upgrade changes no answer. A new baseline empties both.
"""

import re

from tests.fuzz.random_sites.cases import Case
from tests.fuzz.random_sites.comparison import Answer, Corrections, masked
from tests.fuzz.random_sites.sites import Settings

_LENGTH = re.compile(rb"(?im)^content-length:[^\r]*\r\n")


def take_steps(settings: Settings) -> None:
    """Edit a file of the baseline so that it means the same today."""


def _shows_request_id(_: Case, old: Answer, new: Answer) -> bool:
    is_resized = _LENGTH.findall(old.head) != _LENGTH.findall(new.head)
    rest = {masked(answer.forwarded + _LENGTH.sub(b"", answer.head)) for answer in (old, new)}
    return new.status >= 400 and is_resized and len(rest) == 1


CORRECTIONS: Corrections = {
    "an error without a page did not show the id of its request": _shows_request_id,
}
