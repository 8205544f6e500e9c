"""Links with TLS: which certificates are refused, and how members change from signed to encrypted links."""

import asyncio
import shutil
import socket
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from structlog.typing import EventDict

from balancer.cluster.peers import connection
from balancer.cluster.peers.certificate_checks import fault_of
from balancer.cluster.peers.connection import PeerError, PeerLimits
from balancer.cluster.peers.frames import Ask, Forward
from balancer.cluster.peers.hello import Channel, Handshake, HelloError, PeerIdentity
from balancer.cluster.peers.peers import Security
from balancer.config.model import ClusterTls
from balancer.transport.tls.member_tls import MemberTls
from balancer.transport.tls.x509 import read_certificates
from tests.support.cluster.unchecked_tls import UncheckedTls
from tests.support.network.cables import Cable
from tests.support.network.certificates import Pair, authority, client_hello, issued
from tests.unit.cluster.peers.test_peers import (
    LOOPS,
    NUMBER,
    SECRET,
    Site,
    at,
    beat,
    hears_the_end,
    meet,
    part,
    raw,
    run,
    tls,
    uuid,
)


def encrypted(site: Site, other: Site) -> bool | None:
    """Whether the link to the other member is encrypted, or None without a connection."""
    link = site.peers._links.get(other.number)
    if link is None or link._connection is None:
        return None
    return link._connection.handshake.channel.encrypted


def refusals(logged: list[EventDict], by: str) -> set[str]:
    return {entry["reason"] for entry in logged if entry["event"] == "peer.refused" and entry["refused_by"] == by}


# ---- certificates


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(
    ("pair", "reason"),
    [
        (lambda: issued("127.0.0.1", expired=True), "has expired"),
        (lambda: issued("127.0.0.1", ca="another authority"), "was not signed by an authority in `ca`"),
        (lambda: issued("127.0.0.1", usage="clientAuth"), "is only for clients; a member needs one for servers"),
        (lambda: issued("127.0.0.1", usage="serverAuth"), "is not valid for this purpose; the certificate of a member"),
        (lambda: issued("10.0.0.9"), "of n2 does not contain 127.0.0.1, the host of its address"),
        (lambda: issued(common_name="alice"), "of n2 does not contain 127.0.0.1, the host of its address"),
    ],
    ids=["expired", "other authority", "only for clients", "only for servers", "other host", "a user"],
)
def test_a_connecting_member_with_a_wrong_certificate_is_refused(
    pair: Callable[[], Pair], reason: str, loop: str
) -> None:
    async def test() -> None:
        one, two = Site(1, tls()), Site(2, Security(tls=UncheckedTls(pair())), tells_address=True)
        with capture_logs() as logged:
            two.knows(one)
            await one.until(lambda: refusals(logged, "us") and refusals(logged, "peer"))
        for reasons in (refusals(logged, "us"), refusals(logged, "peer")):
            assert [told for told in reasons if reason not in told] == []
        assert two.links == one.links == []
        await part(one, two)

    run(test, loop)


@pytest.mark.parametrize("required", [True, False])
@pytest.mark.parametrize(
    ("pair", "reason"),
    [
        (lambda: issued("127.0.0.1", expired=True), "the certificate of the other member has expired"),
        (lambda: issued("127.0.0.1", usage="clientAuth"), "is not valid for this purpose"),
        (lambda: issued("10.0.0.9"), "does not contain the host of its address"),
    ],
    ids=["expired", "only for clients", "other host"],
)
def test_a_member_with_a_wrong_certificate_cannot_connect_with_or_without_tls(
    pair: Callable[[], Pair], reason: str, required: bool
) -> None:
    async def test() -> None:
        one = Site(1, tls(required=required, secret=SECRET.secret))
        two = Site(2, Security(SECRET.secret, UncheckedTls(pair())))
        with capture_logs() as logged:
            one.knows(two)
            await one.until(lambda: one.peers.counters[2].refused > 2)
        assert [told for told in refusals(logged, "us") if reason not in told] == []
        assert two.links == one.links == []
        await part(one, two)

    run(test)


@pytest.mark.parametrize("address", ["", "127.0.0.1", "\n:0"])
def test_a_connecting_member_must_send_an_address(address: str) -> None:
    async def test() -> None:
        one, two = Site(1, tls()), Site(2, tls(), identity=PeerIdentity(NUMBER, 2, uuid(2), "n2", address))
        with capture_logs() as logged:
            two.knows(one)
            await one.until(lambda: refusals(logged, "us"))
        assert refusals(logged, "us") == {"n2 has sent no valid address to compare with its certificate"}
        await part(one, two)

    run(test)


def test_a_client_without_a_certificate_gets_a_tls_alert() -> None:
    async def test() -> None:
        one = Site(1, tls())
        context = ssl.create_default_context(cafile=authority().cert_path)
        host, port = one.address.split(":")
        with capture_logs() as logged:
            reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
            with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
                await reader.read()
            writer.close()
        assert refusals(logged, "us") == {"the connecting member has sent no certificate"}
        await part(one)

    run(test)


def test_a_resumed_tls_session_does_not_hide_an_expired_certificate() -> None:
    [certificate] = read_certificates(issued("127.0.0.1").cert)
    assert fault_of(certificate, certificate.ends - 1) == ""
    assert fault_of(certificate, certificate.ends) == "the certificate of the connecting member has expired"


def test_a_running_link_survives_new_certificate_files_and_later_links_use_them(tmp_path: Path) -> None:
    async def test() -> None:
        def put(ca: str) -> ClusterTls:
            pair = issued("127.0.0.1", ca=ca)
            paths = {"ca": authority(ca).cert_path, "cert": pair.cert_path, "key": pair.key_path}
            for name, path in paths.items():
                shutil.copy(path, tmp_path / name)
            return ClusterTls(**{name: str(tmp_path / name) for name in paths})

        settings = put("test authority")
        contexts = [MemberTls(settings), MemberTls(settings)]
        one, two = (
            Site(number, Security(tls=context), tells_address=True) for number, context in enumerate(contexts, 1)
        )
        cable = await Cable.to(two.address)
        one.knows(at(two, cable.address))
        await one.until(lambda: one.peers.up(2))
        put("another authority")
        for context in contexts:
            assert [await asyncio.to_thread(context.renew) for _ in range(2)] == ["", ""]
        one.peers.send(2, beat(1, 2))
        await two.until(lambda: two.frames)
        assert one.links == [(2, True)]
        cable.snap()
        await one.until(lambda: not one.peers.up(2))
        cable.mend()
        await one.until(lambda: one.peers.up(2))
        await part(one, two)
        await cable.close()

    run(test)


def test_a_running_link_continues_after_its_certificates_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        one, two = Site(1, tls()), Site(2, tls())
        cable = await Cable.to(two.address)
        two.knows(one)
        one.knows(at(two, cable.address))
        await one.until(lambda: one.peers.up(2))
        monkeypatch.setattr(connection, "wall", lambda: 1e11)
        one.peers.send(2, beat(1, 2))
        await two.until(lambda: two.frames)
        with capture_logs() as logged:
            cable.snap()
            await one.until(lambda: not one.peers.up(2))
            cable.mend()
            await one.until(lambda: refusals(logged, "peer"))
        assert refusals(logged, "peer") == {"the certificate of the connecting member has expired"}
        await part(one, two)
        await cable.close()

    run(test)


# ---- from signed to encrypted links


@pytest.mark.parametrize("loop", LOOPS)
def test_links_are_signed_if_tls_is_optional_and_only_one_member_has_it(loop: str) -> None:
    async def test() -> None:
        one, two = Site(1, tls(required=False, secret=SECRET.secret)), Site(2, SECRET)
        await meet(one, two)
        assert (encrypted(one, two), encrypted(two, one)) == (False, False)
        one.peers.send(2, beat(1, 2))
        two.peers.send(1, beat(2, 1))
        await one.until(lambda: one.frames and two.frames)
        await part(one, two)

    run(test, loop)


def test_links_are_encrypted_as_soon_as_both_members_support_tls() -> None:
    async def test() -> None:
        one, two = Site(1, tls(required=False, secret=SECRET.secret)), Site(2, SECRET)
        cable = await Cable.to(two.address)
        one.knows(at(two, cable.address))
        await one.until(lambda: one.peers.up(2))
        await part(two)
        again = Site(2, tls(required=False, secret=SECRET.secret))  # the same member after its restart
        cable._target = again.address
        again.knows(one)
        await one.until(lambda: encrypted(one, again))
        await again.until(lambda: encrypted(again, one))
        await part(one, again)
        await cable.close()

    run(test)


def test_a_member_with_required_tls_uses_only_encrypted_links() -> None:
    async def test() -> None:
        one, two = Site(1, tls(secret=SECRET.secret)), Site(2, SECRET)
        heard: list[bytes] = []
        cable = await Cable.to(two.address)
        cable.trick = lambda data: heard.append(data) or data  # type: ignore[func-returns-value]
        with capture_logs() as logged:
            two.knows(one)
            one.knows(at(two, cable.address))
            await one.until(lambda: len(heard) > 2 and refusals(logged, "peer"))
        assert {data[:2] for data in heard} == {b"\x16\x03"}, "only handshakes of TLS"
        reason = "connections without TLS are refused: add `tls` to the configuration of n2"
        assert refusals(logged, "peer") == refusals(logged, "us") == {reason}
        lost = {entry["reason"] for entry in logged if entry.get("address") == cable.address}
        assert lost == {"it closed the connection when TLS began; check whether it has `tls` in its configuration"}
        await part(one, two)
        await cable.close()

    run(test)


@pytest.mark.parametrize("loop", LOOPS)
def test_the_log_omits_connections_that_ended_while_the_member_started(loop: str) -> None:
    async def test() -> None:
        one, two = Site(1, tls()), Site(2, tls())
        with capture_logs() as logged:
            with socket.create_connection(one.sock.getsockname()) as impatient:
                impatient.sendall(client_hello())
            await meet(one, two)
        assert [entry for entry in logged if entry["event"] != "peer.connected"] == []
        await part(one, two)

    run(test, loop)


def test_a_member_without_tls_reports_a_peer_that_uses_tls() -> None:
    async def test() -> None:
        one = Site(1, SECRET)
        with capture_logs() as logged, socket.create_connection(one.sock.getsockname()) as other:
            other.sendall(client_hello())
            await one.until(lambda: logged)
        assert [entry["reason"] for entry in logged] == [
            "it uses TLS, but this member has no `token_file` or `tls` in its configuration"
        ]
        await part(one)

    run(test)


def test_a_network_that_breaks_tls_cannot_force_unencrypted_links() -> None:
    async def test() -> None:
        one, two = (Site(number, tls(required=False, secret=SECRET.secret), tells_address=True) for number in (1, 2))
        cable = await Cable.to(two.address)
        cable.trick = lambda data: b"\xff" * len(data) if data.startswith(b"\x16\x03") else data
        with capture_logs() as logged:
            one.knows(at(two, cable.address))
            await one.until(lambda: refusals(logged, "us"))
            assert refusals(logged, "us") == {"both members can use TLS, but the connection is not encrypted"}
            assert one.links == []
            cable.trick = None
            await one.until(lambda: encrypted(one, two))
        await part(one, two)
        await cable.close()

    run(test)


def shaken(one: Handshake, two: Handshake) -> None:
    """Pass the messages of both sides on until both have accepted. Raises HelloError."""
    there, back = one.begin(), b""
    while not (one.accepted and two.accepted):
        for data in frames_of(there):
            back += two.take(data)
        there = b""
        for data in frames_of(back):
            there += one.take(data)
        back = b""


def frames_of(data: bytes) -> list[bytes]:
    found = []
    while data:
        size = int.from_bytes(data[:4], "little")
        found.append(data[4 : 4 + size])
        data = data[4 + size :]
    return found


@pytest.mark.parametrize(
    ("secret", "local", "allowed"), [(b"", True, True), (b"", False, False), (SECRET.secret, False, True)]
)
def test_members_without_a_secret_can_omit_tls_only_on_one_machine(secret: bytes, local: bool, allowed: bool) -> None:
    one, two = (
        Handshake(
            PeerIdentity(NUMBER, number, uuid(number), f"n{number}"),
            bytes([number]) * 32,
            secret,
            tls=number == 1,
            channel=Channel(local=local),
        )
        for number in (1, 2)
    )
    if allowed:
        shaken(one, two)
        return
    with pytest.raises(HelloError, match="without TLS needs a peer_secret_file"):
        shaken(one, two)


def test_a_port_check_without_data_is_not_logged() -> None:
    async def test() -> None:
        one = Site(1, tls())
        with capture_logs() as logged:
            raw(one).close()
            sock = raw(one)
            sock.shutdown(1)
            assert await hears_the_end(sock) == b""
        assert logged == []
        await part(one)

    run(test)


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("limits", [PeerLimits(connect=0.5), PeerLimits(ask=0.5)], ids=["connect", "ask"])
def test_a_tls_handshake_times_out_if_the_other_member_does_not_answer(limits: PeerLimits, loop: str) -> None:
    async def test() -> None:
        one = Site(1, tls(required=False, secret=SECRET.secret), limits=limits)
        with socket.create_server(("127.0.0.1", 0)) as mute:
            with pytest.raises(PeerError, match=r"within 0\.5 s"):
                await one.peers.ask(f"127.0.0.1:{mute.getsockname()[1]}", Ask("n1", uuid(1)))
            mute.setblocking(False)
            mute.accept()[0].close()
            with pytest.raises(BlockingIOError):  # if a member does not answer, this does not mean that it has no TLS
                mute.accept()
        await part(one)

    run(test, loop)


def test_a_large_frame_passes_through_tls() -> None:
    async def test() -> None:
        one, two = Site(1, tls()), Site(2, tls())
        await meet(one, two)
        large = Forward(1, bytes(2 * 1024 * 1024))
        one.peers.send(2, large)
        await two.until(lambda: two.frames)
        assert two.frames == [(1, large)]
        await part(one, two)

    run(test)
