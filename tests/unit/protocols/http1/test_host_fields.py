"""The header fields that all client connections share."""

from balancer.config.model import ListenerLimits
from balancer.protocols.http1.host_fields import HostFields
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.protocols.http1.request import parse_request_head


def test_made_up_host_names_use_a_limited_amount_of_memory() -> None:
    fields = HostFields(b"https", LoopMark(b"edge", via=True))
    for number in range(1010):
        head = parse_request_head(b"GET / HTTP/1.1\r\nHost: h%d.example\r\n\r\n" % number, ListenerLimits())
        assert fields.write(head) == (
            b"\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: h%d.example\r\nX-Forwarded-Port: 443\r\nVia: 1.1 edge"
            % number
        )
    assert len(fields.known[1]) == 10
