"""Who chooses the id of a request. The backend and the access log must get the same one."""

import pytest

from tests.support.virtual.daemon import VirtualDaemon


@pytest.mark.parametrize("mode", ["keep", "replace"])
def test_a_listener_keeps_or_replaces_the_id_of_a_client(virtual: VirtualDaemon, mode: str) -> None:
    virtual.start(
        f"listeners: {{web: {{bind: '127.0.0.1:8080', request_id: {mode}}}}}\n"
        "routes: [{name: all, pool: app, headers: {request: {set: {X-Sent: '{header.X-Request-Id}'}}}}]\n"
        "pools: {app: {backends: [10.0.0.1:80]}}"
    )
    assert virtual.ask("/", "X-Request-Id: chosen").status == 200
    request = virtual.backends()[0].requests[0]
    assert request.field("x-request-id") == virtual.logged()["id"]
    assert (request.field("x-request-id") == "chosen") is (mode == "keep")
    assert request.field("x-sent") == "chosen"
