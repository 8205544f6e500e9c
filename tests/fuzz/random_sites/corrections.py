"""The intended differences from the baseline: the changelog's steps for a file, and the wrong results that are gone.

Any other difference breaks the promise that an upgrade changes no answer. A new baseline empties both.
"""

import re

from tests.fuzz.random_sites.cases import Case
from tests.fuzz.random_sites.comparison import Answer, Corrections, masked
from tests.fuzz.random_sites.sites import ALLOWLIST_MARK, GUARD_MARK, Settings

_CACHE_CONTROL = re.compile(rb"(?im)^cache-control:[^\r]*\r\n")
_GUARD = re.compile(rb"(?im)^%b: (\S+)" % GUARD_MARK.encode())


def take_steps(settings: Settings) -> None:
    """Edit a file of the baseline so that it means the same today: a route's lists replace both of its listener."""
    for route in settings["routes"]:
        if "allow" in route or "deny" in route:
            for key in ("allow", "deny"):
                route[key] = ["off", *route[key]] if key in route else "off"


def _is_made_private(_: Case, old: Answer, new: Answer) -> bool:
    has_allowlist = ALLOWLIST_MARK.lower().encode() in new.head.lower()
    after = b"".join(_CACHE_CONTROL.findall(new.head))
    is_rewritten = masked(old.head) != masked(new.head)  # the header also moves if its value stays
    rest = {masked(answer.forwarded + _CACHE_CONTROL.sub(b"", answer.head)) for answer in (old, new)}
    return has_allowlist and is_rewritten and (b"private" in after or b"no-store" in after) and len(rest) == 1


def _takes_guarded_route(case: Case, old: Answer, new: Answer) -> bool:
    has_capitals = re.search(r"/(?:A|Y\.JS)", case.path) is not None
    has_new_guard = bool(set(_GUARD.findall(new.head)) - set(_GUARD.findall(old.head)))
    is_now_refused = new.status in (400, 401, 403) and new.status != old.status
    return has_capitals and (has_new_guard or is_now_refused) and old.status not in (401, 403)


CORRECTIONS: Corrections = {
    "a cache in front could store a response behind an allowlist": _is_made_private,
    "a path in another letter case passed a guard": _takes_guarded_route,
}
