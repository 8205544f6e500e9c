"""Each shortcut of routing gives what the general code, or the library, gives."""

import ipaddress
import itertools
import random
from types import SimpleNamespace

import pytest

from balancer.config.model import Rewrite
from balancer.config.schema import path_pattern
from balancer.config.schema.pattern_matcher import Matcher, _match_function, required_literal
from balancer.errors import ProtocolError
from balancer.protocols.http1.ip_numbers import ipv4_number
from balancer.protocols.http1.message import RequestHead
from balancer.routing.rewrite import Rewriter

SYNTAX = r"a a A b b \. . .* * + ? {0} {0,1} {,1} { ( ) (a|b) (?: (?i) (?i: | [ ] [^ [a|] []a] \Q \E \x61 \pL ^ $ \| ä"


@pytest.mark.parametrize(
    ("pattern", "literal"),
    [(r".*/\..*", b"/."), (r".*\.php(/.*)?", b".php"), (r"/(a|b)/items?", b"/item"), ("/a|/b", b""), (r"ab\x41", b"")],
)
def test_usual_patterns_have_a_literal(pattern, literal):
    assert required_literal(pattern) == literal


def test_the_search_for_a_literal_refuses_no_match():
    rng = random.Random(1)
    texts = [bytes(text) for size in range(4) for text in itertools.product(b"aAb.", repeat=size)]
    matches = 0
    for _ in range(800):
        pattern = rng.choice(["", "(?i)"]) + "".join(rng.choices(SYNTAX.split(), k=rng.randint(1, 5)))
        try:
            compiled = path_pattern._compiled(pattern)
        except path_pattern.PatternError:
            continue
        expected = list(filter(compiled.fullmatch, texts))
        assert list(filter(Matcher(pattern, compiled).matches, texts)) == expected, pattern
        matches += len(expected)
    assert matches > 500


def test_patterns_work_without_the_private_parts_of_re2():
    compiled = path_pattern._compiled("/(a)?(b)", capture=True)
    assert _match_function(compiled).func.__name__ == "Match"
    public = SimpleNamespace(fullmatch=compiled.fullmatch, groups=compiled.groups)
    for each in (compiled, public):
        matcher = Matcher("/(a)?(b)", each, {"1": 1, "2": 2})
        assert (matcher.groups(b"/b"), matcher.groups(b"/c")) == ({"2": b"b"}, None)


def outcome(function, argument):
    try:
        return function(argument)
    except ProtocolError, ValueError:
        return -1


@pytest.mark.parametrize("replacement", ["", "/new", "/new/", "/a%2Fb", "/a;v"])
def test_a_normal_path_is_rewritten_like_any_other(replacement):
    rewriter = Rewriter(Rewrite(strip_prefix="/v1", replace_prefix=replacement), strict=True)
    for parts in itertools.product([b"", b"/", b"/a", b"/..", b";", b"%2F", b"%61", b"%", b"?"], repeat=3):
        target = b"/v1" + b"".join(parts)
        head = RequestHead(b"", 0, b"GET", target, 1)
        assert outcome(rewriter.target_of, head) == outcome(rewriter.target, target), target


def test_ipv4_addresses_are_read_as_by_the_standard_library():
    rng = random.Random(1)
    octets = ["0", "1", "10", "200", "255"] * 3 + ["", "00", "01", "256", "1000", " 1", "a"]
    for _ in range(2000):
        text = ".".join(rng.choices(octets, k=rng.choice([1, 3, 4, 4, 4, 5])))
        assert ipv4_number(text.encode()) == int(outcome(ipaddress.IPv4Address, text)), text
