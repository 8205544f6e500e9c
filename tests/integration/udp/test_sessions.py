"""A client keeps its backend and its source port. The names of tests have the public reports that they answer."""

import os
import random
import signal
import socket
import struct
from contextlib import ExitStack, closing

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.transport.sockets.proxy_protocol import SIGNATURE
from tests.support.daemons.scripted import eventually
from tests.support.network.ports import free_ports

ci = pytest.mark.ci


def test_clients_are_balanced_and_keep_their_way(open_site):
    site = open_site()
    clients = [site.client() for _ in range(6)]
    ways = [client.way() for client in clients]
    assert [client.way() for client in clients] == ways
    assert {backend for backend, _ in ways} == {origin.port for origin in site.origins}
    assert len({source for _, source in ways}) == 6
    assert site.sessions() == site.scene.metric("balancer_backend_in_flight") == 6
    assert site.scene.metric("balancer_udp_datagrams_total", direction="in") == 12


@ci
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_traefik_8547_6796_12252_bursts_of_all_sizes_arrive_unchanged(open_site, host):
    site = open_site(host=host)
    for origin in site.origins:
        origin.answer = lambda seen: [seen.datagram]
    client, rng = site.client(), random.Random(1)
    for sizes in [[0], [65_507], [8193], *([rng.choice([0, 1, 512, 1472, 9000]) for _ in range(8)] for _ in range(50))]:
        sent = [rng.randbytes(size) for size in sizes]
        for datagram in sent:
            client.send(datagram)
        assert sorted(client.receive() for _ in sent) == sorted(sent)
    assert site.dropped() == 0


@ci
def test_traefik_6859_docker_nginx_877_a_session_ends_when_idle_and_that_is_no_error(open_site):
    site = open_site(udp={"idle": "1s"})
    site.client().send(b"hello").receive()
    line = site.scene.logged(method="UDP")
    assert (line["status"], line["reason"], line["bytes_in"], line["client"]) == (101, "ok", 5, "127.0.0.1")
    assert site.scene.metric("balancer_failed_requests_total") == site.scene.metric("balancer_terminations_total") == 0
    site.assert_at_rest()
    site.reload(lambda file: file["listeners"]["udp"]["udp"].update(idle="24h"))


@ci
def test_a_log_with_chosen_values_has_the_sessions(open_site, tmp_path):
    path = tmp_path / "udp.log"
    site = open_site(
        udp={"mode": "query"},
        listener={"access_log": {"path": str(path), "format": "{client} {method} {path} {header.Host} {host} {pool}"}},
    )
    site.client().way()
    assert eventually(lambda: path.exists() and path.read_text().endswith(" app\n"))
    assert path.read_text().startswith("127.0.0.1 UDP ")


@ci
def test_npm_5275_workers_lose_nothing_because_each_has_its_own_socket(open_site):
    site = open_site(top={"workers": 4})
    clients = [site.client() for _ in range(100)]
    ways = [client.way() for client in clients]
    for _ in range(5):
        assert [client.way() for client in clients] == ways
    assert site.sessions() == 100


@ci
@pytest.mark.parametrize("mode", ["session", "query", "datagram"])
def test_nginx_930_envoy_12277_each_datagram_has_the_proxy_header(open_site, mode):
    site = open_site(udp={"mode": mode}, pool={"proxy_protocol": "v2"})
    client = site.client("127.0.0.9")
    for _ in range(5):
        client.way()
    ends = (
        socket.inet_aton("127.0.0.9") + socket.inet_aton("127.0.0.1") + struct.pack("!HH", client.port, site.address[1])
    )
    assert site.seen() == [SIGNATURE + b"\x21\x12\0\x0c" + ends + b"?"] * 5
    client.send(bytes(65_507))
    assert eventually(lambda: site.dropped("too_large") == 1)


@ci
def test_envoy_41563_a_drain_stops_only_new_sessions_unless_it_ends_tunnels(open_site):
    site = open_site()
    client = site.client()
    backend, _ = way = client.way()

    def drain(*options):
        arguments = ["drain", "app", site.origin(backend).address, "--admin", site.daemon.admin, *options]
        result = CliRunner().invoke(main, arguments)
        assert result.exit_code == 0, result.output

    drain()
    assert eventually(lambda: backend not in {site.client().way()[0] for _ in range(6)})
    assert client.way() == way
    drain("--end-tunnels")
    site.scene.logged(reason="tunnel_closed")
    assert client.way()[0] != backend


@ci
def test_a_session_moves_with_its_datagram_if_the_backend_closes_its_port(open_site):
    site = open_site()
    client = site.client()
    backend, _ = client.way()
    site.origin(backend).close()
    assert client.way()[0] != backend
    assert all(site.client().way()[0] != backend for _ in range(30))
    assert eventually(lambda: site.daemon.events("backend.ejected"))
    assert site.dropped() == site.scene.metric("balancer_failed_requests_total") == 0


@ci
def test_a_session_leaves_a_backend_that_fails_its_health_checks(open_site):
    site = open_site()
    with ExitStack() as stack:
        checks = {each.port: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for each in site.origins}
        backends = [
            {"address": each.address, "check_port": checks[each.port].getsockname()[1]} for each in site.origins
        ]
        check = {"type": "tcp", "interval": "500ms"}
        site.reload(lambda file: file["pools"]["app"].update(backends=backends, health_check=check))
        client = site.client()
        backend, _ = client.way()
        checks[backend].close()
        site.scene.logged(reason="backend_unhealthy")
        assert client.way()[0] != backend


@ci
def test_a_session_leaves_a_backend_that_stops_answering_checks_over_udp(open_site):
    site = open_site(pool={"health_check": {"type": "udp", "send": "ping", "interval": "500ms", "timeout": "500ms"}})
    client = site.client()
    backend, _ = client.way()
    site.origin(backend).fall_silent()
    site.scene.logged(reason="backend_unhealthy")
    assert client.way()[0] != backend


@ci
def test_datagrams_are_dropped_and_counted_if_all_backends_are_gone(open_site):
    site = open_site()
    for origin in site.origins:
        origin.close()
    site.client().send()
    assert site.scene.logged(reason="connect_failed")["attempts"] == 3
    assert site.dropped("backend_refused") == 1
    site.assert_at_rest()


@ci
def test_full_backends_get_no_further_session(open_site):
    site = open_site()
    backends = [{"address": origin.address, "max_connections": 1} for origin in site.origins]
    site.reload(lambda file: file["pools"]["app"].update(backends=backends, queue_timeout="5s"))
    assert len({site.client().way()[0] for _ in range(3)}) == 3
    site.client().send()
    assert eventually(lambda: site.dropped("no_backend") == 1)
    assert site.scene.metric("balancer_backend_in_flight") == 3


@ci
@pytest.mark.parametrize("pool", [{"strategy": "consistent_hash"}, {"sticky": "address"}])
def test_an_address_returns_to_its_backend(open_site, pool):
    site = open_site(pool=pool, udp={"mode": "query"})
    found = [{site.client(f"127.0.0.{number}").way()[0] for _ in range(4)} for number in range(2, 40)]
    assert {len(each) for each in found} == {1}
    assert len(set.union(*found)) > 1


@ci
def test_denied_clients_get_no_session(open_site):
    site = open_site(listener={"allow": ["127.0.0.2", "127.0.0.3"]})
    site.client("127.0.0.4").send(b"denied")
    client = site.client("127.0.0.3")
    client.way()
    assert (site.dropped("denied"), site.sessions(), site.seen()) == (1, 1, [b"?"])
    site.reload(lambda file: file["listeners"]["udp"].update(allow=["127.0.0.2"]))
    site.scene.logged(reason="session_outdated")
    client.send()
    assert eventually(lambda: site.dropped("denied") == 2)
    client = site.client("127.0.0.2")
    client.way()
    assert CliRunner().invoke(main, ["block", "127.0.0.2", "--for", "1h", "--admin", site.daemon.admin]).exit_code == 0
    site.scene.logged(reason="session_outdated", client="127.0.0.2")
    client.send()
    assert eventually(lambda: site.dropped("denied") == 3)


@ci
def test_a_rate_limit_counts_new_sessions(open_site):
    site = open_site(listener={"rate_limits": "few"}, top={"rate_limits": {"few": {"connections": "2/h", "burst": 2}}})
    first = site.client()
    for client in (first, site.client(), first):
        client.way()
    for _ in range(3):
        site.client().send()
    assert eventually(lambda: site.dropped("rate_limit") >= 2)
    first.way()


@ci
def test_kubernetes_ingress_1981_a_full_table_evicts_only_sessions_without_an_answer(open_site):
    site = open_site(udp={"max_sessions": 5})
    for origin in site.origins:
        origin.answer = lambda seen, usual=origin.answer: [] if seen.datagram == b"flood" else usual(seen)
    clients = [site.client() for _ in range(3)]
    ways = [client.way() for client in clients]
    for _ in range(50):
        site.client().send(b"flood")
    assert eventually(lambda: site.scene.ended("udp", "session_evicted") == 48)
    clients += [site.client() for _ in range(2)]
    ways += [client.way() for client in clients[3:]]
    site.client().send()
    assert eventually(lambda: site.dropped("sessions_full") == 1)
    assert [client.way() for client in clients] == ways
    assert site.scene.descriptors() <= site.scene.started_with + 5


@ci
def test_the_drops_of_the_kernel_are_counted(open_site):
    site = open_site(listener={"deny": "127.0.0.2"})
    (worker,) = site.daemon.workers().values()
    client = site.client("127.0.0.2")
    os.kill(worker, signal.SIGSTOP)
    try:
        for _ in range(500):
            client.send(bytes(60_000))
    finally:
        os.kill(worker, signal.SIGCONT)
    assert eventually(lambda: site.dropped() == 500)
    assert site.dropped("receive_buffer_full") > 0


@ci
def test_a_burst_of_answers_waits_for_a_busy_worker(open_site):
    site = open_site()
    client = site.client()
    backend, source = client.way()
    if client.sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < 2**21:
        pytest.skip("net.core.rmem_max is too low")
    (worker,) = site.daemon.workers().values()
    os.kill(worker, signal.SIGSTOP)
    try:
        for _ in range(400):
            site.origin(backend).sock.sendto(bytes(1200), ("127.0.0.1", source))
    finally:
        os.kill(worker, signal.SIGCONT)
    assert [len(client.receive()) for _ in range(400)] == [1200] * 400


@ci
def test_tcp_shares_the_port_and_no_other_program_can(open_site):
    bind = f"127.0.0.1:{free_ports(1)[0]}"  # a port that the kernel picks for UDP can be in use for TCP
    site = open_site(listener={"bind": bind})
    site.reload(lambda file: file["listeners"].update(tcp={"bind": bind, "tcp": "app"}))
    socket.create_connection(site.address).close()
    site.client().way()
    with closing(socket.socket(type=socket.SOCK_DGRAM)) as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with pytest.raises(OSError, match="in use"):
            other.bind(site.address)
