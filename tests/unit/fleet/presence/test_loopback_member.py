"""A member that remote members cannot reach, because its address leads to loopback."""

import socket

import pytest

from balancer.config.model import Bind, EmbeddedCluster
from balancer.fleet.presence.loopback_member import find_loopback


@pytest.mark.parametrize(
    ("own", "bind", "other", "remedy"),
    [
        ("Here", "here", "far", 'bind: "0.0.0.0:7001"'),
        ("here", "here", "unknown", 'bind: "0.0.0.0:7001"'),
        ("127.0.0.1", "127.0.0.1", "far", "snapshot restore"),
        ("here", "here", "[::1]", None),
        ("here", "0.0.0.0", "far", None),
        ("far", "127.0.0.1", "unknown", None),
        ("far", "far", "unknown", None),
    ],
)
def test_only_an_unintended_loopback_is_reported(own, bind, other, remedy, monkeypatch: pytest.MonkeyPatch) -> None:
    def look_up(host: str, *_: object) -> list[tuple[object, ...]]:
        if host == "unknown":
            raise socket.gaierror
        return [(0, 0, 0, "", ({"here": "127.0.1.1", "far": "10.0.0.2"}.get(host, host), 0))]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    peer = Bind(host=bind, port=7001)
    members = {"n1": f"{own}:7001", "n2": f"{other}:7002"}
    found = find_loopback(EmbeddedCluster(name="n1", members=members, client=peer, peer=peer, data_dir="d"), members)
    assert found is None if remedy is None else remedy in found.remedy
