"""The address of a client that resets its connection at once is unknown, so the worker does not serve its request."""

import asyncio
from typing import Any

import pytest

from tests.fuzz.in_memory import InMemoryLoop, Proxy, Wire, wire_of


@pytest.mark.parametrize(("sockname", "served"), [(("127.0.0.1", 80), False), ("/run/web.sock", True)])
def test_only_a_unix_socket_has_clients_without_an_address(
    monkeypatch: pytest.MonkeyPatch, sockname: object, served: bool
) -> None:
    usual = Wire.get_extra_info

    def without_address(wire: Wire, name: str, default: Any = None) -> Any:
        return {"peername": None, "sockname": sockname}.get(name) if "name" in name else usual(wire, name, default)

    async def story() -> None:
        proxy = Proxy()
        with monkeypatch.context() as patched:
            patched.setattr(Wire, "get_extra_info", without_address)
            client = proxy.connect("plain")
        assert wire_of(client).aborted is not served
        proxy.gone(client)
        proxy.connections.close_idle()
        assert not proxy.leaks()

    with asyncio.Runner(loop_factory=InMemoryLoop) as runner:
        runner.run(story())
