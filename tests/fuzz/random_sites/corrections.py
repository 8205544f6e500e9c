"""The intended differences from the last release, each with the wrong result that it corrects.

Any other difference breaks the promise that an upgrade changes no answer. A new release empties this list.
"""

import re

from tests.fuzz.random_sites.cases import Case
from tests.fuzz.random_sites.comparison import Answer, Corrections


def _had_raw_bytes(case: Case, old: Answer, new: Answer) -> bool:
    is_raw = not case.target.isascii() or "\\" in case.path
    return is_raw and old.status == 400 and new.forwarded.partition(b"\r\n")[0].isascii()


def _semicolons(answer: Answer) -> tuple[int, int]:
    locations = re.findall(rb"(?i)\nlocation:.*", answer.head)
    urls = b"".join([answer.forwarded.partition(b"\r\n")[0], *locations])
    return urls.count(b";"), urls.count(b"%3B")


def _lost_parameters(case: Case, old: Answer, new: Answer) -> bool:
    return ";" in case.path and _semicolons(new) > _semicolons(old)


CORRECTIONS: Corrections = {
    "raw UTF-8 or a backslash in a URL got 400": _had_raw_bytes,
    "a rewrite or redirect lost what follows a semicolon": _lost_parameters,
}
