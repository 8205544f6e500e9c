"""traceparent and tracestate are read strictly, and written once."""

from balancer.protocols.http1.trace_context import Parent, new_parent, parent_of

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
VALID = f"00-{TRACE}-{SPAN}-01"


def head(*fields: str) -> bytes:
    return "\r\n".join(["GET / HTTP/1.1", "Host: a", *fields, "", ""]).encode("latin-1")


def test_valid_values_name_the_span_of_the_client() -> None:
    assert parent_of(head(f"TraceParent: \t{VALID} ")) == Parent(TRACE, SPAN, True, "")
    assert parent_of(head(f"traceparent: 00-{TRACE}-{SPAN}-02")) == Parent(TRACE, SPAN, False, "", random=True)
    assert parent_of(head(f"traceparent: cc-{TRACE}-{SPAN}-09-later")) == Parent(TRACE, SPAN, True, "")


def test_invalid_values_are_ignored() -> None:
    invalid = [
        "",
        VALID.upper(),
        VALID[:-1],
        f"{VALID}-more",
        f"{VALID},{VALID}",
        f"{VALID}\r\ntraceparent: {VALID}",
        f"ff-{TRACE}-{SPAN}-01",
        f"01-{TRACE}-{SPAN}-01x",
        f"00-{'0' * 32}-{SPAN}-01",
        f"00-{TRACE}-{'0' * 16}-01",
        f"00-{TRACE}0-{SPAN}-01",
    ]
    assert [value for value in invalid if parent_of(head(f"traceparent: {value}"))] == []
    assert parent_of(head(f"X-Traceparent: {VALID}")) is None


def test_lines_of_tracestate_are_joined_unless_they_are_unusable() -> None:
    states = {("a=1", "", "b=2"): "a=1,b=2", ("a=" + "x" * 600,): "", ("a=\xe4",): ""}
    for lines, state in states.items():
        found = parent_of(head(f"traceparent: {VALID}", *(f"tracestate: {line}" for line in lines)))
        assert found == Parent(TRACE, SPAN, True, state)


def test_our_span_replaces_the_traceparent_field() -> None:
    def changed(**options: bool) -> bytes:
        old, new = new_parent(TRACE, SPAN, **options)
        return old.sub(b"", head("Traceparent: old", "tracestate: a=1")[:-4]) + new + b"\r\n\r\n"

    assert changed(keeps_state=True) == head("tracestate: a=1", f"traceparent: {VALID}")
    assert changed(keeps_state=False, random=True) == head(f"traceparent: 00-{TRACE}-{SPAN}-03")
    assert changed(keeps_state=False) == head(f"traceparent: {VALID}")
