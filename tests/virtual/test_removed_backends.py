"""A backend that a reload has removed stays visible, and can be drained, as long as it has work."""

import pytest

from tests.support.daemons.scripted import request
from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import VirtualDaemon

A, B = "{name: a, address: 10.0.0.1:80}", "{name: b, address: 10.0.0.2:80}"
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket")
END = {"state": "drain", "tunnels": "end"}


def pool_with(*backends: str) -> str:
    return f"pools: {{app: {{backends: [{', '.join(backends)}]}}}}"


def shown(virtual: VirtualDaemon) -> dict[str, tuple[str, str, int]]:
    answer = virtual.admin("/api/v1/pools")
    assert answer["problems"] == []
    return {
        f"{pool}/{each['name']}": (each["state"], each["address"], each["in_flight"])
        for pool, backends in answer.get("removed", {}).items()
        for each in backends
    }


def test_a_removed_backend_is_draining_until_its_requests_end(virtual: VirtualDaemon) -> None:
    virtual.start(pool_with(A))
    virtual.backends()[0].reply = Reply(after=20)
    calls = [virtual.begin() for _ in range(2)]
    for backends in ([B], [B, "10.0.0.3:80"], [B]):
        virtual.reload(pool_with(*backends))
        virtual.advance(2)
    assert shown(virtual) == {"app/a": ("draining", "10.0.0.1:80", 2)}
    with pytest.raises(AssertionError, match=r"404.*there is no backend"):
        virtual.admin("/api/v1/pools/app/backends/a", "PATCH", {"state": "active"})
    assert [call.wait().status for call in calls] == [200, 200]
    assert not shown(virtual)
    with pytest.raises(AssertionError, match=r"404.*there is no backend"):
        virtual.admin("/api/v1/pools/app/backends/a", "PATCH", END)


@pytest.mark.parametrize(
    "text",
    [
        pool_with(B),
        f"routes: [{{name: all, pool: new}}]\npools: {{new: {{backends: [{B}]}}}}",
        pool_with("{name: a, address: 10.0.0.9:80}", B),
    ],
    ids=["the backend", "its pool", "its address"],
)
def test_a_drain_ends_the_tunnels_of_what_was_removed(virtual: VirtualDaemon, text: str) -> None:
    virtual.start(pool_with(A))
    [backend] = virtual.backends()
    backend.reply = HOLD
    client = virtual.connect().send(request("/", *UPGRADE))
    served = backend.take()
    served.send("\r\n".join(["HTTP/1.1 101 Switching Protocols", *UPGRADE, "", ""]))
    assert client.head().status == 101
    virtual.reload(text)
    virtual.advance(10)
    assert shown(virtual) == {"app/a": ("draining", "10.0.0.1:80", 1)}
    virtual.admin("/api/v1/pools/app/backends/a", "PATCH", END)
    assert client.rest() == (b"", "fin")
    virtual.advance(10)
    assert not shown(virtual)


def test_a_backend_that_returns_or_is_renamed_is_not_listed(virtual: VirtualDaemon) -> None:
    virtual.start(pool_with(A))
    virtual.backends()[0].reply = Reply(after=20)
    virtual.begin()
    virtual.reload(pool_with(B))
    virtual.reload(pool_with(A))
    assert not shown(virtual)
    virtual.reload(pool_with("{name: c, address: 10.0.0.1:80}"))
    assert not shown(virtual)
