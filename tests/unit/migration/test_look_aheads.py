"""A pattern with a negative look-ahead matches the same paths after the import, or is refused."""

import re
from itertools import product

import pytest

from balancer.migration.patterns import UnsupportedPatternError, path_match
from balancer.migration.plan import Match

PIECES = ("/", "/.", "well-known", "well", ".js", "on", ".CSS", ".php")
PATHS = ["/" + "".join(pieces) for count in range(5) for pieces in product(PIECES, repeat=count)]


def matches(match: Match, path: str) -> bool:
    if any(matches(each, path) for each in match.excluded):
        return False
    return re.fullmatch(match.path_regex or ".*", path) is not None


@pytest.mark.parametrize("ignore_case", [False, True])
@pytest.mark.parametrize(
    "pattern",
    [
        r"/\.(?!well-known).*",
        r"/\.(?!well-known\/)",
        r"(?:^|/)\.(?!well-known(/|$))",
        r"^/well/.*\.(?!css|js)",
        r"\.(?!(js|json|CSS)$)",
        r"^/(?!well|on).*\.php$",
    ],
)
def test_the_same_paths_match(pattern: str, ignore_case: bool) -> None:
    match = path_match(pattern, ignore_case=ignore_case)
    original = re.compile(pattern, re.IGNORECASE if ignore_case else 0)
    assert [path for path in PATHS if matches(match, path) != bool(original.search(path))] == []


@pytest.mark.parametrize("pattern", [r"/(?!index).*\.php$", r"/\.(?!w+)", r"^/(?!a)b|c"])
def test_other_look_aheads_are_refused(pattern: str) -> None:
    with pytest.raises(UnsupportedPatternError):
        path_match(pattern)
