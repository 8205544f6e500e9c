"""The intended differences from the last release, each with the wrong result that it corrects.

Any other difference breaks the promise that an upgrade changes no answer. A new release empties this list.
"""

import re

from tests.fuzz.random_sites.applications import HOSTS
from tests.fuzz.random_sites.cases import Case
from tests.fuzz.random_sites.comparison import Answer, Corrections

_has_removable_segment = re.compile(r"(?i)//|/(\.|%2e){1,2}(/|$)").search
_has_escape_or_parameter = re.compile(r"(?i)%(2f|3a|40)|;").search


def _is_no_longer_refused(old: Answer, new: Answer) -> bool:
    return old.status == 400 and not old.forwarded and new.status != 400


def _is_normalised(case: Case, old: Answer, new: Answer) -> bool:
    return _is_no_longer_refused(old, new) and bool(_has_removable_segment(case.path))


def _is_routed_despite_escapes(case: Case, old: Answer, new: Answer) -> bool:
    return _is_no_longer_refused(old, new) and bool(_has_escape_or_parameter(case.path))


def _keeps_its_folder(case: Case, old: Answer, new: Answer) -> bool:
    lost_slash = b" //" in old.forwarded and b" //" not in new.forwarded
    return case.host == HOSTS[-1] and lost_slash and old.status == new.status


CORRECTIONS: Corrections = {
    "/debian/./Packages and //api/health got 400 because of an unrelated route": _is_normalised,
    "/@acme%2flib got 400 with the right password, and also between two open routes": _is_routed_despite_escapes,
    "//api/admin reached /admin at some backends, although only /api was open": _keeps_its_folder,
}
