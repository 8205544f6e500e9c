"""Health checks over UDP, against real sockets. dnspython reads the queries and writes the answers."""

import socket
from contextlib import closing

import dns.message
import dns.rcode
import pytest
import uvloop

from balancer.config.model import HealthCheck
from balancer.transport.probes.probe import ProbeResult, Target, probe
from balancer.transport.sockets.datagrams import peer_of
from balancer.transport.sockets.proxy_protocol import OWN_CONNECTION
from tests.support.daemons.scripted import PATIENCE
from tests.support.origins.udp import UdpOrigin


@pytest.fixture
def origin():
    with closing(UdpOrigin()) as made:
        made.answer = lambda seen: [seen.datagram]
        yield made


def checked(origin: UdpOrigin, proxy_protocol="off", **settings) -> ProbeResult:
    target = Target(("127.0.0.1", origin.port, ""), "a", proxy_protocol)
    return uvloop.run(probe(target, HealthCheck(**{"type": "udp", "timeout": PATIENCE} | settings), None))


@pytest.mark.parametrize(
    ("settings", "evidence"),
    [
        ({"send": ""}, "answered in"),
        ({"send": "ping", "expect_text": "in", "expect_hex": "6e67"}, "answered in"),
        ({"send_hex": "00ff", "expect_hex": "ff"}, "answered in"),
        ({"send": "ping", "expect_text": "pong"}, "text 'pong' not in the answer of 4 bytes"),
        ({"send_hex": "0ff0", "expect_hex": "ff"}, "bytes ff not in the answer of 2 bytes"),
        ({"type": "dns"}, "not a DNS answer"),
    ],
)
def test_the_answer_must_have_what_is_expected(origin, settings, evidence) -> None:
    result = checked(origin, **settings)
    assert result.evidence.startswith(evidence)
    assert result.passed == evidence.startswith("answered")


def test_silence_and_a_closed_port_fail(origin) -> None:
    origin.fall_silent()
    silent = checked(origin, send="?", timeout=0.01)
    assert (silent.passed, silent.unanswered, silent.ours) == (False, True, False)
    origin.close()
    assert checked(origin, send="?")[:2] == (False, "connection refused, no answer")


def test_the_datagram_has_the_proxy_header(origin) -> None:
    assert checked(origin, "v2", send="?").passed
    assert [seen.datagram for seen in origin.seen] == [OWN_CONNECTION + b"?"]


@pytest.mark.parametrize(
    ("name", "code", "question", "passed"),
    [
        (None, "REFUSED", ". IN NS", True),
        ("www.shop.test", "NOERROR", "www.shop.test. IN A", True),
        ("www.shop.test", "SERVFAIL", "www.shop.test. IN A", False),
        ("www.shop.test", "NXDOMAIN", "www.shop.test. IN A", False),
    ],
)
def test_the_code_of_a_dns_answer_counts_only_for_a_name(origin, name, code, question, passed) -> None:
    def answer(seen):
        response = dns.message.make_response(dns.message.from_wire(seen.datagram))
        response.set_rcode(dns.rcode.from_text(code))
        return [response.to_wire()]

    origin.answer = answer
    result = checked(origin, type="dns", name=name)
    assert (result.passed, code in result.evidence) == (passed, True)
    assert [str(each) for each in dns.message.from_wire(origin.seen[0].datagram).question] == [question]


def test_the_zone_of_an_address_reaches_the_kernel() -> None:
    assert peer_of("fe80::1%lo", 53)[1:] == (53, 0, socket.if_nametoindex("lo"))
