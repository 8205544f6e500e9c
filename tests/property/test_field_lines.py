"""The search for fields in C against its specification, and merged header changes against single steps."""

import random

import pytest

from balancer.config.model import HeaderEdits
from balancer.protocols.http1 import field_lines
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.routing.header_editor import HeaderEditor
from balancer.routing.values import RequestValues

PIECES = [
    b"\r\n",
    b"\r\nA-b:",
    b"\r\na_B:",
    b"\r\na.b:",
    b"\r\na:",
    b"\r\n_a:",
    b"\r",
    b"\n",
    b":",
    b" ",
    b"\t",
    b"a",
    b"b",
    b"\xe4",
]
NAMES = [b"a", b"a-b", b"a_b", b"a?b", b"ab", b"", b"b", b"?", b"-a"]
compiled = pytest.mark.skipif(not field_lines.COMPILED, reason="balancer.protocols.http1._field_lines is not built")


@compiled
def test_the_extension_equals_its_twins_for_any_bytes():
    rng = random.Random(1)
    for _ in range(4000):
        lines = b"".join(rng.choices(PIECES, k=rng.randrange(rng.choice((9, 40)))))
        names = tuple(rng.sample(NAMES, rng.randrange(3)))
        name = rng.choice(NAMES)
        assert field_lines.without_fields(lines, names) == field_lines.without_fields_twin(lines, names)
        assert field_lines.has_field(lines, names) == field_lines.has_field_twin(lines, names)
        assert field_lines.field_values(lines, name) == field_lines.field_values_twin(lines, name)
        assert field_lines.joined_values(lines, name) == field_lines.joined_values_twin(lines, name)


@compiled
@pytest.mark.parametrize("arguments", [(), (b"",), ("", ()), (b"", ("a",)), (b"", [b"a"])])
def test_the_extension_refuses_other_types(arguments):
    for function in (
        field_lines.without_fields,
        field_lines.has_field,
        field_lines.field_values,
        field_lines.joined_values,
    ):
        with pytest.raises(TypeError):
            function(*arguments)


def test_a_head_gives_the_same_values_before_and_after_it_has_an_index():
    head = RequestHead(b"GET /?a:1 HTTP/1.1\r\nA: 1\r\nAa: 3\r\nB:\r\na:  x:y \t\r\n\r\n", 18, b"GET", b"/", 1)
    for _ in range(30):
        assert [head.field(name) for name in (b"a", b"b", b"c")] == [[b"1", b"x:y"], [b""], []]


def random_step(rng):
    names = ["A-B", "a_b", "C", "X-Request-Id"]

    def fields(*more):
        chosen = rng.sample([*names, *more], rng.randrange(3))
        return {name: rng.choice(["1", "2", "{method}", "{header.absent}"]) for name in chosen}

    return HeaderEdits(remove=tuple(fields()), set=fields("Host"), add=fields(), default=fields())


def test_merged_changes_equal_their_steps():
    rng = random.Random(2)
    head = RequestHead(b"GET / HTTP/1.1\r\n\r\n", 14, b"GET", b"/", 1)
    values = RequestValues(head, ClientView("", b"http", b""), b"", None)
    for _ in range(500):
        steps = [random_step(rng) for _ in range(3)]
        given = b"\r\nHost: h" + rng.choice([b"", b"\r\na-b: 0", b"\r\nA_B: 0\r\nc: 0"]), b"\r\nX-Request-Id: 7"
        expected = given
        for step in steps:
            expected = HeaderEditor(step).for_request(values).apply_to_request(*expected)
        assert HeaderEditor(*steps).for_request(values).apply_to_request(*given) == expected, steps
        assert expected[0].count(b"\r\nHost:") == 1
