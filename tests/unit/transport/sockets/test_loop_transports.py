"""Which errors of uvloop's transports reach the log."""

import asyncio
import socket
import ssl

import pytest
import uvloop

from balancer.transport.sockets.loop_transports import report_loop_error
from tests.support.network.certificates import authority, issued

MESSAGE = "Fatal error on SSL protocol"


async def cancel_as_the_handshake_ends(handler) -> None:
    loop, pair = asyncio.get_running_loop(), issued("localhost")
    loop.set_exception_handler(handler)
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(pair.cert_path, pair.key_path)
    trusting = ssl.create_default_context(cafile=authority().cert_path)
    near, far = socket.socketpair()
    far.setblocking(False)
    with serving.wrap_socket(far, server_side=True, do_handshake_on_connect=False) as server:
        opening = loop.create_task(
            loop.create_connection(asyncio.Protocol, sock=near, ssl=trusting, server_hostname="localhost")
        )
        for _ in range(2):  # one turn makes the transport, and the next one sends the ClientHello
            await asyncio.sleep(0)
        with pytest.raises(ssl.SSLWantReadError):
            server.do_handshake()
        opening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await opening


@pytest.mark.parametrize(("handler", "is_logged"), [(None, True), (report_loop_error, False)])
def test_a_cancelled_connect_is_no_error(caplog, handler, is_logged: bool) -> None:
    uvloop.run(cancel_as_the_handshake_ends(handler))
    assert (MESSAGE in caplog.text) == is_logged


async def test_a_write_to_another_closed_transport_is_an_error(caplog) -> None:
    context = {"message": MESSAGE, "transport": 1, "exception": RuntimeError("on 2; the handler is closed")}
    report_loop_error(asyncio.get_running_loop(), context)
    assert MESSAGE in caplog.text
