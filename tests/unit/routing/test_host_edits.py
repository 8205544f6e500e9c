"""Header changes of single hosts."""

from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.config.model import HeaderEdits, ListenerLimits, RouteHeaders
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.routing import host_edits
from balancer.routing.edits import RouteEdits
from balancer.routing.host_edits import name_for, with_hosts
from balancer.routing.values import RequestValues
from tests.support.samples.requests import NoCertificate

LABELS = st.lists(st.sampled_from(["a", "b", "c"]), min_size=1, max_size=4).map(".".join)
NAMES = LABELS | LABELS.map(lambda name: "*." + name)


def covers(name: str, host: str) -> bool:
    return host.endswith(name[1:]) if name.startswith("*") else host == name


@given(st.sets(NAMES, max_size=8), LABELS)
@settings(deadline=None)
def test_an_exact_name_is_used_before_the_longest_wildcard(names: set[str], host: str) -> None:
    found = [name for name in names if covers(name, host)]
    assert name_for(names, host) == max(found, key=lambda name: (name == host, len(name)), default=None)


def setting(text: str) -> RouteHeaders:
    return RouteHeaders(response=HeaderEdits(set={"X": text}))


HOSTS = {"a.example": setting("exact"), "*.example": setting("{host}")}


def combine(host: RouteHeaders | None) -> RouteEdits:
    return RouteEdits.of(*(() if host is None else (host,)))


def sent(edits: RouteEdits, host: str) -> bytes:
    """The response lines for a request to `host`."""
    head = parse_request_head(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode(), ListenerLimits())
    if edits.varying is not None:
        view = ClientView("192.0.2.1", b"http", host.encode())
        edits = edits.varying.for_request(RequestValues(head, view, b"id", NoCertificate()))
    assert edits.varying is None
    return b"" if edits.edit_response is None else edits.edit_response(b"")


def test_each_host_gets_its_changes() -> None:
    edits = with_hosts(HOSTS, (), combine)
    hosts = ["a.example", "b.example", "example", "a.example"]
    assert [sent(edits, host) for host in hosts] == [b"\r\nX: exact", b"\r\nX: b.example", b"", b"\r\nX: exact"]


def test_a_route_needs_no_host_lookup_if_all_its_hosts_have_the_same_header_changes() -> None:
    assert with_hosts({}, (), combine).varying is None
    assert with_hosts(HOSTS, ("a.example",), combine).varying is None
    assert with_hosts(HOSTS, ("other.test", "else.test"), combine).varying is None
    assert with_hosts(HOSTS, ("a.example", "b.example"), combine).varying is not None
    assert with_hosts(HOSTS, ("*.a.example",), combine).varying is not None


def test_the_number_of_remembered_hosts_is_limited() -> None:
    many = {f"h{number}.example": setting(str(number)) for number in range(1002)}
    edits = with_hosts(many, (), combine)
    assert isinstance(edits.varying, host_edits.HostEdits)
    for number in range(len(many)):
        assert sent(edits, f"h{number}.example") == b"\r\nX: %d" % number
        assert edits.varying.remembered <= 1000
