"""Explanations of UDP, whose listeners may share a port with those of TCP."""

import pytest

from balancer.config.load import load
from balancer.diagnosis.explaining.explanation import Explanation
from balancer.diagnosis.explaining.question import Question, QuestionError, checked
from balancer.diagnosis.explaining.way import explain

FILE = b"""
listeners:
  dns: {bind: "0.0.0.0:53", udp: {pool: dns, mode: query}, allow: [127.0.0.0/8]}
  dns-tcp: {bind: "0.0.0.0:53", tcp: dns}
  vpn: {bind: "0.0.0.0:80", udp: dns}
  web: {bind: "0.0.0.0:8080"}
routes: [{name: all, respond: {status: 200}}]
pools: {dns: {backends: ["10.0.0.1:53", "10.0.0.2:53"]}}
"""


@pytest.fixture(scope="module")
def explained():
    config = load(FILE, "f.yaml", {}).config
    return lambda url, **more: explain(config, checked(Question(url=url, **more)))


@pytest.mark.parametrize(
    ("url", "listener"),
    [("udp://a:53", "dns"), ("tcp://a:53", "dns-tcp"), ("http://a:53", "dns-tcp"), ("http://a", "web")],
)
def test_the_scheme_chooses_between_udp_and_tcp(explained, url: str, listener: str) -> None:
    assert explained(url).listener.name == listener


@pytest.mark.parametrize(
    ("url", "more", "message"),
    [
        ("tcp://a:80", {}, "no listener accepts tcp on port 80"),
        ("udp://a:8080", {}, "no listener accepts udp on port 8080"),
        ("udp://a", {}, "several listeners fit"),
        ("http://a", {"listener": "vpn"}, "speaks udp, and not http"),
        ("udp://a:53", {"listener": "dns-tcp"}, "speaks tcp, and not udp"),
        ("udp://a:53", {"client": "unix"}, "write the IP address of the client"),
    ],
)
def test_a_question_that_no_listener_could_get_is_refused(explained, url: str, more, message: str) -> None:
    with pytest.raises(QuestionError, match=message):
        explained(url, **more)


def test_the_limits_are_those_of_the_mode(explained) -> None:
    query: Explanation = explained("udp://a:53")
    assert (query.listener.protocol, [each.share for each in query.pool.backends]) == ("udp", [0.5, 0.5])
    assert query.limits.keys() == {"idle", "max_sessions", "retry", "retry_after", "answers"}
    assert explained("udp://a:80").limits == {"idle": "60s", "max_sessions": "10,000", "retry": "after connect_failure"}


def test_a_denied_client_is_refused(explained) -> None:
    assert explained("udp://a:53", client="192.0.2.1").action.reason == "client_denied"
