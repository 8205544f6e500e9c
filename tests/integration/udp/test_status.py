"""What `balancer status` and the overview show about a UDP listener."""

import json
from urllib.request import urlopen

import pytest
from click.testing import CliRunner

from balancer.cli.status import command
from tests.support.daemons.scripted import PATIENCE, eventually
from tests.support.daemons.udp_site import UdpSite

pytestmark = pytest.mark.ci


def admin_url(site: UdpSite) -> str:
    return "http://{}:{}".format(*site.daemon.admin_address)


def status(site: UdpSite, *options: str) -> str:
    return CliRunner().invoke(command, [*options, "--admin", admin_url(site)]).output


def test_a_full_table_is_a_problem(open_site) -> None:
    site = open_site(udp={"max_sessions": 1})
    site.client().way()
    assert eventually(lambda: "udp: 1 of 1 sessions open" in status(site))
    assert "no room" not in status(site, "--problems")
    site.client().send()
    assert eventually(lambda: "no room for more sessions: 1 datagram was dropped" in status(site, "--problems"))
    assert "-> Raise `udp.max_sessions`" in status(site)
    [shown] = json.loads(status(site, "--json"))["udp"]
    assert (shown["sessions"], shown["max_sessions"], shown["dropped"]) == (1, 1, {"sessions_full": 1})
    with urlopen(f"{admin_url(site)}/api/v1/overview", timeout=PATIENCE) as answer:
        [row] = json.load(answer)["listeners"]["rows"]
    assert (row["udp"], row["troubled"]) == (shown, True)


def test_an_empty_pool_explains_the_lost_datagrams_in_the_words_of_udp(open_site) -> None:
    site = open_site(pool={"backends": [{"address": "127.0.0.1:9", "weight": 0}]})
    site.client().send()
    assert eventually(lambda: "1 datagram was dropped" in status(site, "--problems"))
    [problem] = [each for each in json.loads(status(site, "--problems", "--json"))["problems"] if each["pool"]]
    assert (problem["kind"], [each["kind"] for each in problem["effects"]]) == ("pool_empty", ["datagrams_lost"])
    assert problem["text"].endswith("so datagrams are dropped")
    assert "fallback" not in problem["remedy"]


def test_bytes_of_backends_have_the_directions_of_the_client(open_site) -> None:
    site = open_site()
    answer = site.client().send(b"?").receive()

    def counted() -> list[float]:
        return [site.scene.metric("balancer_backend_bytes_total", direction=each) for each in ("in", "out")]

    assert eventually(lambda: counted() == [1, len(answer)])


def test_a_backend_that_answers_no_session_is_a_problem_and_has_no_response_time(open_site) -> None:
    site = open_site()
    silent = site.origins[0]
    silent.fall_silent()
    for _ in range(18):
        site.client().send()
    assert eventually(lambda: f"{silent.address}" in (text := status(site, "--problems")) and "last 6 sessions" in text)

    def times() -> list[float]:
        of_backend = site.scene.metric("balancer_backend_duration_seconds_count", backend=silent.address)
        return [of_backend, site.scene.metric("balancer_request_duration_seconds_count")]

    assert times() == [0, 12]
    silent.sock.sendto(b"late", silent.seen[0].source)
    assert eventually(lambda: times() == [1, 13])
    assert "silent" not in status(site, "--problems")
