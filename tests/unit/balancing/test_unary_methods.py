"""Which methods of gRPC count as unary."""

from balancer.balancing.unary_methods import METHODS_MAX, NAME_MAX, UnaryMethods


def test_only_a_response_that_ends_with_its_head_shows_a_unary_method() -> None:
    methods = UnaryMethods()
    methods.succeeded(b"/a.B/Get", 0.01)
    methods.succeeded(b"/a.B/Watch", 30.0)
    assert [methods.has(name) for name in (b"/a.B/Get", b"/a.B/Watch", b"/a.B/New")] == [True, False, False]


def test_clients_cannot_make_the_list_grow_without_end() -> None:
    methods, long = UnaryMethods(), b"/" * (NAME_MAX + 1)
    names = [b"/%d" % number for number in range(METHODS_MAX + 1)]
    for name in (*names, long):
        methods.succeeded(name, 0.0)
    assert [name for name in (*names, long) if not methods.has(name)] == [names[0], long]
