"""Backends that can never take a datagram cost a bounded amount of work, and each lost datagram is counted."""

import pytest

from balancer.proxy.udp.session import REFUSALS_AT_ONCE
from balancer.proxy.udp.udp_attempt import KEPT_MAX
from tests.support.daemons.scripted import eventually

pytestmark = pytest.mark.ci


def test_a_backend_whose_name_leads_to_the_listener_gets_nothing(open_site):
    site = open_site()
    backends = [f"localhost:{site.address[1]}", site.origins[0].address]
    site.reload(lambda file: file["pools"]["app"].update(backends=backends, strategy="round_robin"))

    def is_noticed():
        ways.append(site.client().way())
        return site.daemon.events("listener.udp_loop")

    ways = []
    assert eventually(is_noticed)
    assert site.sessions() == len(ways)


def test_a_datagram_meets_a_limited_number_of_refusals_at_once(open_site):
    """The kernel refuses at once to connect a socket to a broadcast address."""
    backends = [f"127.255.255.255:{port}" for port in range(20_000, 20_000 + 3 * REFUSALS_AT_ONCE)]
    site = open_site(pool={"backends": backends, "outlier_detection": "off"})
    site.client().send()
    assert site.scene.logged(reason="not_connected")["attempts"] <= REFUSALS_AT_ONCE + 1
    assert site.dropped("no_route") == site.dropped() == 1
    assert site.scene.metric("balancer_failed_attempts_total") == 0
    site.assert_at_rest()
    site.reload(lambda file: file["pools"]["app"].update(backends=[backends[0], site.origins[0].address]))
    assert {site.client().way()[0] for _ in range(4)} == {site.origins[0].port}


def test_a_query_that_cannot_be_sent_ends_at_once_and_blames_no_backend(open_site):
    site = open_site(udp={"mode": "query", "idle": "1h"}, pool={"proxy_protocol": "v2"})
    site.client().send(bytes(65_507))
    assert site.scene.logged(reason="not_connected")["attempts"] == site.dropped("too_large") == 1
    assert site.scene.metric("balancer_failed_attempts_total") == 0
    site.assert_at_rest()


def test_a_refused_datagram_that_is_too_large_to_keep_is_counted(open_site):
    site = open_site()
    client = site.client()
    site.origin(client.way()[0]).close()
    client.send(bytes(KEPT_MAX + 1))
    assert eventually(lambda: site.dropped("backend_refused") == 1)
