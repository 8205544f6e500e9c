"""Each datagram of a sender is balanced."""

import pytest

from tests.support.daemons.scripted import eventually

pytestmark = pytest.mark.ci


def test_kubernetes_ingress_2005_all_backends_can_answer_one_sender(open_site):
    site = open_site(udp={"mode": "datagram"})
    client = site.client()
    ways = [client.way() for _ in range(30)]
    assert len(set(ways)) == 3
    assert [len(origin.seen) for origin in site.origins] == [10, 10, 10]
    assert site.sessions() == 1


def test_silence_is_no_failure(open_site):
    site = open_site(udp={"mode": "datagram", "idle": "2s"})
    for origin in site.origins:
        origin.fall_silent()
    client = site.client()
    for _ in range(30):
        client.send()
    assert site.scene.logged(reason="ok")["bytes_in"] == 30
    assert site.scene.metric("balancer_failed_attempts_total") == 0
    site.assert_at_rest()


def test_the_datagrams_for_a_closed_port_reach_the_other_backends_once(open_site):
    site = open_site(udp={"mode": "datagram"})
    for origin in site.origins:
        origin.fall_silent()
    site.origins[0].close()
    client, sent = site.client(), [b"%03d" % number for number in range(200)]
    for datagram in sent:
        client.send(datagram)
    assert eventually(lambda: sorted(site.seen()) == sent)
    assert eventually(lambda: site.daemon.events("backend.ejected"))
