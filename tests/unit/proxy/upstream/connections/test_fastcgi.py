"""A FastCGI connection shares the event loop."""

import asyncio

from balancer.config.model.fastcgi import FastCgi
from balancer.protocols.fastcgi.records import STDOUT, stream
from balancer.proxy.upstream.connections.fastcgi import FastCgiUpstream
from balancer.proxy.upstream.connections.fastcgi_parameters import Parameters
from balancer.proxy.upstream.connections.script_errors import ScriptErrors
from balancer.proxy.upstream.connections.upstream import FULL_READ
from tests.fuzz.in_memory import Proxy, run, wire_of


def test_other_connections_get_a_turn_after_a_full_read_of_a_script() -> None:
    async def story(proxy: Proxy) -> None:
        connections, settings = proxy.connections, FastCgi(root="/srv")
        connections.fastcgi = settings
        connections.factory = lambda pool: FastCgiUpstream(pool, 60.0, Parameters(settings), ScriptErrors())
        client = proxy.connect("plain")
        client.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        while (upstream := client.exchange.attempt.stream) is None:
            await asyncio.sleep(0)
        upstream.data_received(stream(STDOUT, b"A: b\r\n\r\n"))
        upstream.data_received(stream(STDOUT, bytes(FULL_READ)))
        assert wire_of(upstream).paused
        await asyncio.sleep(0)
        assert not wire_of(upstream).paused

    run(story)
