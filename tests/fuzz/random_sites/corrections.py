"""The intended differences from the baseline: the changelog's steps for a file, and the wrong results that are gone.

Any other difference breaks the promise that an upgrade changes no answer. A new baseline empties both.
"""

import re

from tests.fuzz.random_sites.cases import Case
from tests.fuzz.random_sites.comparison import Answer, Corrections, masked
from tests.fuzz.random_sites.sites import Settings

_LENGTH = re.compile(rb"(?im)^content-length:[^\r]*\r\n")
_EDITED = re.compile(rb"(?im)^x[-_](?:a|b|new):[^\r]*\r\n")
_DIRECTORY = re.compile(r"(?i)/r\d+")  # the prefix of a route, without its slash
_CACHING = re.compile(rb"(?im)^cache-control:[^\r]*\r\n")


def take_steps(settings: Settings) -> None:
    """Edit a file of the baseline so that it means the same today."""
    for listener in settings["listeners"].values():
        listener["bypasses"] = [route["name"] for route in settings["routes"]]


def _shows_request_id(_: Case, old: Answer, new: Answer) -> bool:
    is_resized = _LENGTH.findall(old.head) != _LENGTH.findall(new.head)
    rest = {masked(answer.forwarded + _LENGTH.sub(b"", answer.head)) for answer in (old, new)}
    return new.status >= 400 and is_resized and len(rest) == 1


def _removes_supplied_header(_: Case, old: Answer, new: Answer) -> bool:
    lost = set(_EDITED.findall(old.forwarded)) - set(_EDITED.findall(new.forwarded))
    is_removed = bool(lost) or len(_EDITED.findall(new.forwarded)) < len(_EDITED.findall(old.forwarded))
    return is_removed and masked(_EDITED.sub(b"", old.forwarded)) == masked(_EDITED.sub(b"", new.forwarded))


def _follows_last_slash(case: Case, old: Answer, new: Answer) -> bool:
    is_near = case.path.endswith("/") or _DIRECTORY.fullmatch(case.path) is not None
    before, after = (_EDITED.sub(b"", masked(answer.forwarded)) for answer in (old, new))
    return is_near and (old.status != new.status or before != after)


def _changes_private(_: Case, old: Answer, new: Answer) -> bool:
    before, after = (b"".join(_CACHING.findall(answer.head)) for answer in (old, new))
    is_moved = _CACHING.sub(b"", old.head) == _CACHING.sub(b"", new.head) and old.head != new.head
    return (is_moved or (before != after and b"private" in before + after)) and old.status == new.status


CORRECTIONS: Corrections = {
    "an open route passed a header that a guarded route sets": _removes_supplied_header,
    "a last slash lifted a guard": _follows_last_slash,
    "a password did not make a response private, and an allowlist did so without a proxy": _changes_private,
    "an error without a page did not show the id of its request": _shows_request_id,
}
