"""The settings of a listener apply to its clients of HTTP/3."""

import hashlib
import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.clients.http3_client import CANCELLED, INTERNAL_ERROR, MESSAGE_ERROR, NO_ERROR, fields_frame
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.http3_site import announced, configuration, connect, listener, over_tcp, tls_for
from tests.support.daemons.queries import PATIENCE, get, in_flight, metric
from tests.support.network.certificates import issued
from tests.support.network.quic_site import needs_http3
from tests.support.origins.echo_origin import pattern, running_origins

pytestmark = needs_http3
VERSION_FALLBACK = 0x110


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    folder: Path = tmp_path_factory.mktemp("http3")
    both = folder / "renewed.pem"
    both.write_bytes(issued("localhost").cert + issued("localhost").key)
    with running_origins(1) as (origin,):
        file = configuration(
            origin,
            names=listener(tls={**tls_for("localhost", "*.b.example"), "passthrough": {"vpn.b.example": "echo"}}),
            renewed=listener(tls={"certificates": [{"cert": str(both), "key": str(both)}]}),
            public=listener(http3={"port": 443}),
            allow=listener(allow="127.0.0.1/32"),
            one_each=listener(limits={"max_connections_per_client": 1}),
            one=listener(limits={"max_connections": 1}),
            left_each=listener(limits={"max_connections_per_client": 1}),
            left=listener(limits={"max_connections": 1}),
            rate=listener(rate_limits="rare"),
            brief=listener(limits={"max_requests_per_connection": 1}),
            narrow=listener(limits={"max_requests_per_connection": 1}, http3={"max_streams": 1}),
            aged=listener(http3={"max_age": "1s"}),
            **{name: listener(timeouts={name: "200ms"}) for name in ("keepalive_idle", "body_idle", "send")},
            head=listener(timeouts={"head": "1s"}),
        )
        file["routes"][0]["bypasses"] = "all"
        file["rate_limits"] = {"rare": {"connections": "1/h"}}
        file["log"] = {"access": str(folder / "access.log")}
        with Daemon(file, folder) as running:
            yield running
            assert running.stop() == 0
            assert "Traceback" not in running.stderr


def ended(daemon: Daemon, name: str, reason: str) -> float:
    return metric(daemon, f'balancer_terminations_total.*listener="{name}".*reason="{reason}".*')


def test_a_client_finds_http3_and_the_operator_sees_it(daemon: Daemon) -> None:
    assert announced(daemon) == f'h3=":{daemon.address("web")[1]}"; ma=3600'
    with connect(daemon) as client:
        response = client.request("/?size=100")
    assert (response.status, response.body) == (200, pattern(0, 100))
    assert wait_until(lambda: '"protocol":"HTTP/3.0"' in (daemon.folder / "access.log").read_text(), PATIENCE)
    assert metric(daemon, 'balancer_http3_requests_total{listener="web"}') >= 1
    assert "web: requests " in CliRunner().invoke(main, ["status", "--admin", daemon.admin]).output
    rows = json.loads(get(daemon.admin_address, "/api/v1/overview")[1])["listeners"]["rows"]
    assert all(row["http3"]["listener"] == row["name"] for row in rows)


@pytest.mark.parametrize("target", ["/", "/?die=-1", "/" + "long" * 3000], ids=["200", "502", "414"])
def test_all_responses_announce_the_public_port(daemon: Daemon, target: str) -> None:
    assert announced(daemon, "public", target) == 'h3=":443"; ma=3600'


def test_bodies_that_exceed_all_buffers_arrive_whole(daemon: Daemon) -> None:
    body = pattern(0, 1_000_000)
    with connect(daemon) as client:
        response = client.request(f"/?size={len(body)}&as=chunked", "POST", body=body)
    assert response.body == body
    assert hashlib.sha256(body).hexdigest().encode() in dict(response.fields).values()


def test_more_requests_than_streams_are_served(daemon: Daemon) -> None:
    with connect(daemon) as client:
        streams = [client.begin(f"/?size={size}") for size in range(150)]
        assert [len(client.response(stream).body) for stream in streams] == list(range(150))


def test_a_bad_request_or_response_ends_only_its_stream(daemon: Daemon) -> None:
    with connect(daemon) as client:
        assert client.request(fields=[(b"connection", b"close")]).reset == MESSAGE_ERROR
        assert client.request(fields=[(b"a", b"b")] * 200).status == 431
        assert client.request("/?size=900000&die=400000").reset == INTERNAL_ERROR
        assert client.request(fields=[(b"authorization", b"NTLM TlRMTVNTUAABAAAA")]).reset == VERSION_FALLBACK
        assert client.request().status == 200


def test_a_body_that_contradicts_its_length_is_logged_once_as_such(daemon: Daemon) -> None:
    with connect(daemon, "names") as client:
        stream = client.begin("/short", "POST", [(b"content-length", b"5")], last=False)
        client.send(stream, b"a", last=False)
        client.wait(lambda: in_flight(daemon))
        client.send(stream, b"b")
        assert (client.response(stream).reset or client.closed) == MESSAGE_ERROR
    assert wait_until(lambda: not in_flight(daemon), PATIENCE)
    assert (ended(daemon, "names", "bad_body"), ended(daemon, "names", "bad_request")) == (1, 0)


def test_why_explains_a_request(daemon: Daemon) -> None:
    def told() -> str:
        return CliRunner().invoke(main, ["why", "--admin", daemon.admin, logged("/why?die=-1")[0]["id"]]).output

    def logged(target: str) -> list[dict[str, str]]:
        lines = (daemon.folder / "access.log").read_text().split("\n")[:-1]
        return [json.loads(line) for line in lines if target in line]

    with connect(daemon) as client:
        assert client.request("/why?die=-1", "POST", body=b"x").status == 502
    assert wait_until(lambda: logged("/why?die=-1") and "the client got 502" in told(), PATIENCE)
    assert "from 127.0.0.1 (HTTP/3.0)" in told()


def test_a_client_that_leaves_frees_its_backends(daemon: Daemon) -> None:
    with connect(daemon) as client:
        streams = [client.begin("/?wait=600") for _ in range(8)]
        client.wait(lambda: in_flight(daemon) == 8)
        client.cancel(streams[0])
        client.wait(lambda: in_flight(daemon) == 7)
    assert wait_until(lambda: not in_flight(daemon), PATIENCE)


def test_the_name_chooses_the_certificate(daemon: Daemon) -> None:
    for name, shown in (("a.b.example", "*.b.example"), ("unknown.example", "localhost")):
        with connect(daemon, "names", name=name) as client:
            assert shown in str(client.certificate.extensions)


def test_a_replaced_certificate_needs_no_reload(daemon: Daemon) -> None:
    def shown() -> str:
        with connect(daemon, "renewed") as client:
            return str(client.certificate.extensions)

    assert "localhost" in shown()
    (daemon.folder / "renewed.pem").write_bytes(issued("*.b.example").cert + issued("*.b.example").key)
    assert wait_until(lambda: "*.b.example" in shown(), PATIENCE)


def test_a_name_with_passthrough_is_never_served(daemon: Daemon) -> None:
    with connect(daemon, "names", name="vpn.b.example") as client:
        assert not client.connected
    with connect(daemon, "names", name="vpn.b.example", server_name="a.b.example") as client:
        assert client.request().status == 421


def test_allow_follows_the_address_of_a_client(daemon: Daemon) -> None:
    with connect(daemon, "allow") as client:
        assert client.request().status == 200
        client.rebind("127.0.0.2")
        client.wait(lambda: client.request().status == 403)


def test_a_move_does_not_avoid_the_limit_per_client(daemon: Daemon) -> None:
    with connect(daemon, "one_each") as first, connect(daemon, "one_each", source="127.0.0.2") as moving:
        first.begin(method="POST", last=False)  # an idle connection would make room
        assert (first.request().status, moving.request().status) == (200, 200)
        with connect(daemon, "one_each") as second:
            assert second.request().status == 429
        moving.rebind("127.0.0.1")
        moving.wait(lambda: moving.request().status == 429)


@pytest.mark.parametrize("name", ["left", "left_each"])
def test_a_client_that_exits_without_a_word_holds_no_place(daemon: Daemon, name: str) -> None:
    def ask_and_vanish() -> int:
        client = afterwards.enter_context(connect(daemon, name))
        transmit = client.transmit  # not even the acknowledgement of the response leaves
        client.transmit = lambda packet: None if client.responses[0].body else transmit(packet)
        afterwards.callback(delattr, client, "transmit")
        return client.request("/?size=100").status

    with ExitStack() as afterwards:
        assert [ask_and_vanish(), ask_and_vanish(), over_tcp(daemon, name).status] == [200] * 3


def test_at_the_limit_only_an_idle_client_makes_room(daemon: Daemon) -> None:
    def status() -> int:
        with connect(daemon, "one") as client:
            return client.request().status

    with connect(daemon, "one") as first:
        stream = first.begin(method="POST", last=False)
        assert first.request().status == 200
        assert status() == 503
        first.send(stream, b"end")
        assert first.response(stream).status == 200
        first.wait(lambda: first.closed is not None or status() == 200)
        first.wait(lambda: first.closed == NO_ERROR)


def test_the_rate_of_connections_is_limited(daemon: Daemon) -> None:
    for status in (200, 0):
        with connect(daemon, "rate") as client:
            assert client.request().status == status


@pytest.mark.parametrize("name", ["brief", "keepalive_idle"])
def test_a_connection_ends_in_two_steps(daemon: Daemon, name: str) -> None:
    with connect(daemon, name) as client:
        assert client.request().status == 200
        client.wait(lambda: client.closed is not None)
        assert (client.closed, client.goaways[0] > 4) == (NO_ERROR, True)


def test_a_goaway_waits_while_the_client_has_no_stream_to_spare(daemon: Daemon) -> None:
    with connect(daemon, "narrow") as client:
        stream = client.begin(method="POST", last=False)
        client.wait(lambda: in_flight(daemon))
        with connect(daemon, "brief") as later:
            later.begin(method="POST", last=False)
            later.wait(lambda: len(later.goaways) == 2)
        client.step()
        assert not client.goaways
        client.send(stream, b"end")
        assert client.response(stream).status == 200
        client.wait(lambda: client.goaways)


def test_an_old_connection_is_asked_to_leave(daemon: Daemon) -> None:
    with connect(daemon, "aged") as client:
        assert client.request("/?wait=1").status == 200
        client.wait(lambda: client.goaways)


def test_a_head_must_end_in_time(daemon: Daemon) -> None:
    with connect(daemon, "head", idle_timeout=20) as client:  # on a busy machine, the handshake may time out silently
        client.quic.send_stream_data(0, fields_frame([(b":method", b"GET")])[:-1])
        client.wait(lambda: client.closed is not None)


def test_a_silent_upload_gets_408(daemon: Daemon) -> None:
    with connect(daemon, "body_idle") as client:
        stream = client.begin(method="POST", fields=[(b"content-length", b"5")], last=False)
        assert client.response(stream).status == 408


def test_an_unread_response_is_reset(daemon: Daemon) -> None:
    with connect(daemon, "send") as client:
        stream = client.begin("/?size=1000000000")
        client.wait(lambda: client.responses[stream].status or client.responses[stream].reset)
        assert wait_until(lambda: not in_flight(daemon), PATIENCE)
        assert client.response(stream).reset == CANCELLED


def test_a_flood_is_stopped_and_counted_once(daemon: Daemon) -> None:
    with connect(daemon, "public") as client:

        def is_stopped() -> bool:
            streams = [client.begin(fields=[(b"connection", b"close")]) for _ in range(50)]
            client.response(streams[-1])
            return client.closed is not None

        client.wait(is_stopped)
    assert ended(daemon, "public", "[a-z]+_flood") == 1
