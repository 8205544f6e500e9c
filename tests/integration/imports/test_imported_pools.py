"""Sessions, name servers, backups and limits of connections work in HAProxy and in the import of its file alike.

The campaign in `imports` cannot see these things, because it compares single requests.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from balancer.migration.importing import import_file
from tests.integration.imports.haproxy import start
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE, CutError, Message, Origin, Talk, ok
from tests.support.network.dns_server import DnsServer
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.ci, pytest.mark.real_part("haproxy"), pytest.mark.parametrize("original", [True, False])]

DEFAULTS = "defaults\n mode http\n timeout connect 5s\n timeout client 30s\n timeout server 30s\n"


@contextmanager
def serving(lines: str, folder: Path, *, original: bool) -> Iterator[int]:
    """Run a `listen` section with these lines, in HAProxy or after its import. Yields its port."""
    (port,), path = free_ports(1), folder / "haproxy.cfg"
    path.write_text(f"{DEFAULTS}listen web\n bind 127.0.0.1:{port}\n{lines}")
    if not original:
        with Daemon(import_file(str(path), "", {}).text, folder):
            yield port
        return
    process = start(path)
    try:
        yield port
    finally:
        process.terminate()
        process.wait(PATIENCE)


@contextmanager
def backends(count: int) -> Iterator[list[int]]:
    """Yield the ports of backends that answer with their port."""
    with ExitStack() as stack:
        origins = [stack.enter_context(Origin()) for _ in range(count)]
        for origin in origins:
            origin.fallback = lambda talk, _, port=origin.port: bool(talk.send(ok(b"%d" % port)))  # type: ignore[misc]
        yield [origin.port for origin in origins]


def ask(port: int, cookie: str = "a=b", held: ExitStack | None = None) -> Message | None:
    """Return the answer with status 200, or None. With `held`, the connection stays open after such an answer."""
    with suppress(CutError, OSError), ExitStack() as own:
        talk = own.enter_context(closing(Talk(socket.create_connection(("127.0.0.1", port), PATIENCE))))
        answer = talk.send(f"GET / HTTP/1.1\r\nHost: a.example\r\nCookie: {cookie}\r\n\r\n").response("GET")
        if answer.status == 200:
            if held is not None:
                held.push(own.pop_all())
            return answer
    return None


def reached(port: int, cookie: str = "a=b") -> set[int]:
    """Return the ports of the backends that answer ten requests, and 0 for a failure."""
    return {int(answer.body) if (answer := ask(port, cookie)) else 0 for _ in range(10)}


def test_a_template_finds_its_servers_at_its_name_server_and_keeps_sessions(tmp_path: Path, original: bool) -> None:
    with DnsServer() as dns, backends(2) as ports:
        dns.records["_web._tcp.shop.test.", "SRV"] = [f"1 10 {each} host.shop.test." for each in ports]
        dns.records["host.shop.test.", "A"] = ["127.0.0.1"]
        lines = f""" cookie PLACE insert indirect dynamic
 dynamic-cookie-key words
 server-template s 2 _web._tcp.shop.test resolvers own resolve-prefer ipv4 resolve-opts allow-dup-ip init-addr none
resolvers own
 nameserver one {dns.address}
"""
        with serving(lines, tmp_path, original=original) as port:
            assert wait_until(lambda: reached(port) == set(ports), PATIENCE)
            first = ask(port)
            assert first is not None
            assert reached(port, first.field("set-cookie").partition(";")[0]) == {int(first.body)}


@pytest.mark.parametrize("dead", [1, 2, 3])
def test_only_the_first_working_backup_serves(tmp_path: Path, original: bool, dead: int) -> None:
    with backends(4 - dead) as ports:
        order = enumerate([*free_ports(dead), *ports])
        lines = "".join(
            f" server s{at} 127.0.0.1:{each} check inter 1s fall 1{' backup' * bool(at)}\n" for at, each in order
        )
        with serving(lines, tmp_path, original=original) as port:
            assert wait_until(lambda: reached(port) == {ports[0]}, PATIENCE)


def test_a_client_gets_no_more_connections_than_its_limit(tmp_path: Path, original: bool) -> None:
    with backends(1) as ports, ExitStack() as held:
        lines = f""" mode tcp
 stick-table type ip size 1k store conn_cur,conn_rate(10s)
 tcp-request connection track-sc0 src
 tcp-request connection reject if {{ sc0_conn_cur gt 2 }} || {{ sc0_conn_rate gt 5000 }}
 server s 127.0.0.1:{ports[0]}
"""
        with serving(lines, tmp_path, original=original) as port, held:
            for _ in range(2):
                assert wait_until(lambda: ask(port, held=held) is not None, PATIENCE)
            assert ask(port) is None
