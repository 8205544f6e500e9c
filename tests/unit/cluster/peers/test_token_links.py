"""Links whose certificates come from the cluster token: wrong tokens, rotation, and the move to a token."""

from collections.abc import Callable
from datetime import datetime
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from balancer.clock import wall
from balancer.cluster.peers.clocks import Moment
from balancer.cluster.peers.peers import Security
from balancer.credentials.cluster_token import ClusterToken
from balancer.transport.api import tls_server
from balancer.transport.tls import token_tls
from balancer.transport.tls.certificate_authority import end_of
from balancer.transport.tls.member_tls import MemberTls
from balancer.transport.tls.token_tls import RENEW_AFTER, TokenTls
from tests.unit.cluster.peers.test_encrypted_links import encrypted, refusals
from tests.unit.cluster.peers.test_peers import LOOPS, SECRET, Site, meet, part, run, tls

OLD, NEW = "0123456789abcdef" * 4, "fedcba9876543210" * 4


def token(*tokens: str, secret: bytes = b"", files: bool = False) -> Security:
    of_files = tls().tls if files else None
    assert of_files is None or isinstance(of_files, MemberTls)
    return Security(secret, TokenTls(ClusterToken(tokens).ca_keys, (), of_files, required=not secret))


@pytest.mark.parametrize(
    ("first", "second", "is_encrypted"),
    [
        (lambda: token(OLD), lambda: token(OLD), True),
        (lambda: token(NEW, OLD), lambda: token(OLD), True),
        (lambda: token(NEW, OLD), lambda: token(NEW), True),
        (lambda: token(OLD, secret=SECRET.secret), lambda: SECRET, False),
        (lambda: token(OLD, secret=SECRET.secret), lambda: token(OLD), True),
        (lambda: token(OLD, files=True), tls, True),
        (lambda: token(OLD, files=True), lambda: token(OLD), True),
    ],
    ids=["same", "rotation begins", "rotation ends", "from secret", "secret removed", "from tls", "tls removed"],
)
def test_members_connect_at_each_step(
    first: Callable[[], Security], second: Callable[[], Security], is_encrypted: bool
) -> None:
    async def test() -> None:
        one, two = Site(1, first()), Site(2, second())
        await meet(one, two)
        assert encrypted(one, two) is encrypted(two, one) is is_encrypted
        await part(one, two)

    run(test)


@pytest.mark.parametrize("loop", LOOPS)
def test_both_members_name_a_wrong_token_and_do_not_fall_back_to_their_secret(loop: str) -> None:
    async def test() -> None:
        one, two = Site(1, token(OLD, secret=SECRET.secret)), Site(2, token(NEW, secret=SECRET.secret))
        with capture_logs() as logged:
            one.knows(two)
            await one.until(lambda: len(logged) >= 2)
        reasons = " | ".join(entry["reason"] for entry in logged)
        for own in (OLD, NEW):
            fingerprint = ClusterToken((own,)).fingerprints[0]
            assert f"another cluster token than this member, whose fingerprint is {fingerprint}" in reasons
        assert one.links == two.links == []
        await part(one, two)

    run(test, loop)


@pytest.mark.parametrize("years", [-20, 1])
def test_members_with_different_dates_connect_and_learn_each_others_clocks(
    monkeypatch: pytest.MonkeyPatch, years: int
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(token_tls, "wall", lambda: wall() + years * 365 * 86_400)
        wrong = token(OLD)

    async def test() -> None:
        one, two = Site(1, token(OLD), tells_address=True), Site(2, wrong, tells_address=True)
        await meet(one, two)
        await one.until(lambda: one.peers.linked() == (2,))
        assert one.peers.clocks.age_of(Moment(two.peers.clocks.own, 0.0), 100.0) == pytest.approx(100, abs=10)
        await part(one, two)

    run(test)


def test_a_member_without_a_token_is_told_what_it_lacks() -> None:
    async def test() -> None:
        one, two = Site(1, token(OLD)), Site(2)
        with capture_logs() as logged:
            two.knows(one)
            await one.until(lambda: refusals(logged, "us") and refusals(logged, "peer"))
        reason = "connections without TLS are refused: add `token_file` to the configuration of n2"
        assert refusals(logged, "us") == refusals(logged, "peer") == {reason}
        await part(one, two)

    run(test)


@pytest.mark.parametrize("loop", LOOPS)
def test_dropping_a_token_ends_only_the_links_that_depend_on_it(loop: str) -> None:
    async def test() -> None:
        security = token(NEW, OLD)
        assert isinstance(security.tls, TokenTls)
        one, staying, removed = Site(1, security), Site(2, token(NEW)), Site(3, token(OLD))
        one.knows(staying, removed)
        staying.knows(one)
        removed.knows(one)
        await one.until(lambda: one.peers.up(2) and one.peers.up(3) and removed.peers.up(1))
        security.tls.use(ClusterToken((NEW,)).ca_keys)
        await security.tls.renew()
        await one.until(lambda: not one.peers.up(3) and not removed.peers.up(1))
        assert one.peers.up(2)
        assert one.peers.counters[2].connects == 1
        await part(one, staying, removed)

    run(test, loop)


def test_the_certificate_for_clients_renews_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    def end(own: TokenTls) -> datetime:
        return end_of(own._contexts.files["clients.pem"])

    async def test() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(token_tls, "wall", lambda: 2 * RENEW_AFTER)
            own = TokenTls(ClusterToken((OLD,)).ca_keys, ())
        assert end(own).timestamp() < wall()
        await own.renew()
        assert end(own).timestamp() > wall()

    run(test)


@pytest.mark.parametrize(
    ("client", "is_local"), [("127.0.0.9", True), ("::ffff:127.0.0.1", True), ("10.0.0.1", True), ("10.0.0.2", False)]
)
def test_only_clients_on_the_same_machine_may_omit_tls(client: str, is_local: bool) -> None:
    connection = Mock(getpeername=lambda: (client, 40000), getsockname=lambda: ("10.0.0.1", 2379))
    assert tls_server._is_local(connection) is is_local
