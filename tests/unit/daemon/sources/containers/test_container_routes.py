"""Routes of containers while the API does not answer, and while the configuration changes."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from balancer.admin.changes import ReloadResult
from balancer.config.load import load
from balancer.daemon.sources.containers.container_routes import ContainerRoutes, reason_of
from balancer.transport.api.http_client import HttpClientError
from tests.unit.daemon.sources.context import in_charge


def test_the_error_for_a_socket_without_permission_has_advice() -> None:
    """Most users see this error once: the balancer gives up its root rights, and only the group docker may use the
    socket.
    """
    refused = HttpClientError("cannot talk to unix:/var/run/docker.sock: Permission denied")
    assert "must belong to the group of the socket" in reason_of(refused)
    assert reason_of(HttpClientError("cannot talk to unix:/x: Connection refused")).endswith("Connection refused")
    assert reason_of(TimeoutError()) == "no list of all containers within 5 s"


@pytest.mark.parametrize("ok", [True, False])
def test_a_reload_can_remove_containers_while_their_routes_are_applied(tmp_path: Path, ok: bool) -> None:
    async def story() -> None:
        routes, ended = ContainerRoutes(tmp_path), asyncio.Event()
        file = b"listeners: {web: {bind: '0.0.0.0:80'}}\ncontainers: {api: 'unix:/none'}\n"
        config = load(file, "balancer.yaml", {}).config

        async def reapply() -> ReloadResult:
            routes.use(msgspec.structs.replace(config, containers=None))
            asyncio.get_running_loop().call_later(0.01, ended.set)
            return ReloadResult(ok, 2)

        running = asyncio.create_task(routes.run(in_charge(lambda _: reapply())))
        routes.use(config)
        await asyncio.wait_for(ended.wait(), 10)
        assert not running.done(), "the daemon would end with it"
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)

    asyncio.run(story())
