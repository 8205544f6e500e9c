"""A query ends with its answer, and goes to another backend if none comes."""

import threading

import pytest

from tests.support.daemons.scripted import PATIENCE, eventually

pytestmark = pytest.mark.ci

QUERY = {"mode": "query", "retry_after": "100ms"}


def test_each_query_of_a_client_is_balanced_and_leaves_nothing(open_site):
    site = open_site(udp={"mode": "query", "retry_after": "1h"})
    client = site.client()
    backends, source_ports = zip(*(client.way() for _ in range(6)), strict=True)
    assert set(backends) == {origin.port for origin in site.origins}
    assert len(set(source_ports)) > 3  # they are random, also if the socket is reused
    site.assert_at_rest()
    assert eventually(lambda: [line["reason"] for line in site.scene.log()] == ["ok"] * 6)


@pytest.mark.parametrize("strategy", ["round_robin", "least_connections", "adaptive"])
def test_a_silent_backend_loses_no_query_and_is_avoided(open_site, strategy):
    site = open_site(udp=QUERY, pool={"strategy": strategy})
    silent = site.origins[0]
    silent.fall_silent()

    def is_avoided():
        before = len(silent.seen)
        assert all(site.client().way()[0] != silent.port for _ in range(12))
        return len(silent.seen) == before

    assert eventually(is_avoided)
    assert site.scene.metric("balancer_failed_requests_total") == 0
    site.assert_at_rest()


def test_a_late_answer_of_the_first_backend_still_wins(open_site):
    site = open_site(udp=QUERY)
    for origin in site.origins:
        origin.fall_silent()
    client = site.client().send()
    assert eventually(lambda: len(site.seen()) >= 3)
    for origin in site.origins:
        origin.sock.sendto(b"late", origin.seen[0].source)
    assert client.receive() == b"late"
    site.assert_at_rest()
    assert site.scene.logged(reason="ok")["bytes_out"] == 4


def test_queries_that_all_backends_ignore_eject_none(open_site):
    site = open_site(udp=QUERY | {"idle": "2s"}, pool={"outlier_detection": {"silent_after": "off"}})
    for origin in site.origins:
        origin.answer = lambda seen, usual=origin.answer: [] if seen.datagram == b"junk" else usual(seen)
    for _ in range(20):
        site.client().send(b"junk")
    assert eventually(lambda: site.scene.ended("udp", "first_byte_timeout") == 20)
    assert eventually(lambda: site.scene.metric("balancer_backend_retries_total") > 0)
    assert len({site.client().way()[0] for _ in range(20)}) == 3
    assert not site.daemon.events("backend.ejected")


def test_without_retries_a_query_reaches_one_backend(open_site):
    site = open_site(udp=QUERY | {"idle": "1s"}, pool={"retry": "off"})
    for origin in site.origins:
        origin.fall_silent()
    site.client().send()
    assert site.scene.logged(reason="first_byte_timeout")["status"] == 504
    assert site.seen() == [b"?"]


def test_a_query_may_have_several_answers(open_site):
    site = open_site(udp={"mode": "query", "answers": 2})
    for origin in site.origins:
        origin.answer = lambda _: [b"1", b"2", b"3"]
    client = site.client().send()
    assert {client.receive(), client.receive()} == {b"1", b"2"}
    assert site.scene.logged(reason="ok")["bytes_out"] == 2


def test_a_stopping_daemon_waits_for_the_answer(open_site):
    site = open_site(udp={"mode": "query", "retry_after": "1h", "idle": "1h"}, top={"shutdown_delay": "0s"})
    for origin in site.origins:
        origin.fall_silent()
    client = site.client().send()
    assert eventually(site.seen)
    stopping = threading.Thread(target=site.daemon.stop)
    stopping.start()
    assert eventually(lambda: site.daemon.events("listener.closed"))
    origin = next(each for each in site.origins if each.seen)
    origin.sock.sendto(b"answer", origin.seen[0].source)
    assert client.receive() == b"answer"
    stopping.join(PATIENCE)
