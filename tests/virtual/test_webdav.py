"""The scheme of a WebDAV Destination is the one that the backend's application sees."""

import pytest

from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon

FILE = """
listeners: {web: {bind: 127.0.0.1:8080, trusted_proxies: [127.0.0.1]}}
pools: {app: {backends: [10.0.0.1:80]}}
"""


@pytest.mark.parametrize(("server", "scheme"), [("gunicorn", "https"), ("Apache", "http")])
def test_gunicorn_gets_the_scheme_of_the_client(virtual: VirtualDaemon, server: str, scheme: str) -> None:
    virtual.start(FILE)
    [backend] = virtual.backends()
    backend.reply = Reply(fields=(f"Server: {server}",))
    virtual.ask(method="OPTIONS")
    host = backend.requests[0].field("Host")
    virtual.ask("/a", "X-Forwarded-Proto: https", f"Destination: https://{host}/b", method="MOVE", source="127.0.0.1")
    assert backend.requests[-1].field("Destination") == f"{scheme}://{host}/b"
