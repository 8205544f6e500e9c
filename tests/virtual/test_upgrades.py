"""`upgrades` of a route, together with its other settings. The conformance suite has the cases about framing."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError
from tests.support.daemons.scripted import request
from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

OFFER = ("Connection: Upgrade", "Upgrade: DERP")
SWITCH = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: DERP\r\n\r\n"


@pytest.mark.parametrize("pool", ["", "buffer_requests: 1MiB", "protocol: http2"])
def test_a_tunnel_follows_a_body_that_arrives_late(virtual: VirtualDaemon, pool: str) -> None:
    site = Site(virtual, 1, pool, route="upgrades: derp, timeout: 5s")
    site.answer_with(HOLD)
    client = virtual.connect().send(request("/", *OFFER, "Content-Length: 2", method="POST"))
    virtual.advance(1)
    client.send("{}early")
    served = site.backends[0].take()
    assert served.body() == b"{}"
    served.send(SWITCH)
    assert (client.head().status, served.exactly(5)) == (101, b"early")
    virtual.advance(100)
    served.send("late")
    assert client.exactly(4) == b"late"


def test_a_switch_before_the_end_of_the_body_opens_no_tunnel(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, route="upgrades: DERP")
    site.answer_with(HOLD)
    client = virtual.connect().send(request("/", *OFFER, "Content-Length: 2", method="POST"))
    site.backends[0].take().send(SWITCH)
    assert client.head().status == 502


def test_the_guards_of_the_route_apply(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, route="upgrades: DERP, allow: 203.0.113.1/32")
    assert (site.ask("/", *OFFER), site.backends[0].requests) == ("403", [])


def test_an_upgrade_bypasses_the_cache_and_mirrors(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, route="upgrades: DERP, cache: 1h, mirror: sorry")
    site.ask("/")
    site.ask("/", *OFFER)
    assert [asked.all("upgrade") for asked in site.backends[0].requests] == [[], ["DERP"]]
    assert len(site.sorry.requests) == 1


@pytest.mark.parametrize(("listed", "removed"), [("tcp", "DERP"), ("DERP", "")])
def test_the_record_of_a_request_names_a_removed_upgrade(virtual: VirtualDaemon, listed: str, removed: str) -> None:
    site = Site(virtual, 1, route=f"upgrades: {listed}")
    site.answer_with(Reply(400))
    site.ask("/", *OFFER)
    [record] = virtual.admin("/api/v1/requests")["requests"]
    assert record["removed_upgrade"] == removed


@pytest.mark.parametrize(
    ("names", "message"),
    [(("h2c", "H2C", "h2", "h2c-14", "HTTP/2.0", "TLS/1.0"), "never passed"), (("*", "on", "a, h2c"), "list each one")],
)
def test_a_route_cannot_allow_http_or_all_protocols(names: tuple[str, ...], message: str) -> None:
    start = "listeners: {web: {bind: '127.0.0.1:80'}}\npools: {app: {backends: ['a:1']}}\n"
    for name in names:
        with pytest.raises(ConfigError) as error:
            load(f"{start}routes: [{{pool: app, upgrades: ['{name}']}}]".encode(), "f.yaml", {})
        assert message in error.value.problems[0].message
