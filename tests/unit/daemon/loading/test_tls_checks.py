"""The problems that are found in TLS files before the files are used."""

import os
import pwd
import time
from pathlib import Path

import pytest

from balancer.config.model import (
    Bind,
    Certificate,
    ClusterTls,
    Config,
    Coordination,
    EmbeddedCluster,
    Listener,
    ListenerTls,
    Match,
    Pool,
    PoolTls,
    RespondAction,
    Route,
    Tracing,
)
from balancer.daemon.loading.certificate_ends import DAY, end_of
from balancer.daemon.loading.tls_checks import Finding, check_cluster_tls, check_report_tls, check_site_tls
from balancer.daemon.loading.tls_files import Purpose
from balancer.transport.tls.x509 import read_certificates
from tests.support.network.certificates import Pair, authority, issued, tls_files

NOW = time.time() + 3600  # certificates are made while the tests run


def check_tls_files(config: Config, now: float) -> list[Finding]:
    return [*check_site_tls(config, now), *check_report_tls(config, now), *check_cluster_tls(config, now)]


def soon_after(pair: Pair) -> float:
    """An hour after the certificate was made. In a slow run, that is much later than NOW."""
    return pair.cert_path.stat().st_mtime + 3600


def findings(
    pair: Pair,
    *,
    now: float = NOW,
    hosts: tuple[str, ...] = (),
    client_ca: Path | None = None,
    pool: PoolTls | None = None,
) -> list[tuple[str, bool]]:
    """Return the problems of a listener with this certificate. For each problem, also return whether it is only a
    warning.
    """
    certificates = (Certificate(cert=str(pair.cert_path), key=str(pair.key_path)),)
    tls = ListenerTls(certificates=certificates, client_ca=None if client_ca is None else str(client_ca))
    config = Config(
        listeners=(Listener(name="web", bind=(Bind(),), tls=tls, routes=("all",)),),
        routes=(Route(name="all", match=Match(hosts=hosts), action=RespondAction()),),
        pools=() if pool is None else (Pool(name="p", tls=pool),),
    )
    return [(message, warning) for _, message, warning in check_tls_files(config, now)]


def only_warning(found: list[tuple[str, bool]]) -> str:
    [(message, warning)] = found
    assert warning
    return message


def test_a_certificate_that_expires_within_two_weeks_causes_a_warning() -> None:
    pair = issued("a.test")
    assert findings(pair, now=soon_after(pair) + 15 * DAY) == []
    assert "expires on" in only_warning(findings(pair, now=soon_after(pair) + 17.5 * DAY))
    assert "in 12 days; renew it" in only_warning(findings(pair, now=soon_after(pair) + 17.5 * DAY))
    assert "in 34 hours; renew it" in only_warning(findings(pair, now=soon_after(pair) + 28.52 * DAY))
    assert "in 10 hours; renew it" in only_warning(findings(pair, now=soon_after(pair) + 29.52 * DAY))
    assert "expired on" in only_warning(findings(pair, now=soon_after(pair) + 30.5 * DAY))
    assert "is this clock right?" in only_warning(findings(pair, now=soon_after(pair) - DAY))


def test_short_lived_certificates_cause_a_warning_in_their_last_quarter() -> None:
    pair = issued("short.test", days=6)
    assert findings(pair) == []
    assert findings(pair, now=soon_after(pair) + 4 * DAY) == []
    assert "in 32 hours; renew it" in only_warning(findings(pair, now=soon_after(pair) + 4.6 * DAY))


def test_expiring_authorities_of_clients_and_backends_cause_a_warning() -> None:
    old = issued(common_name="old CA", expired=True)
    expiry, _without_root = findings(issued("a.test"), client_ca=old.cert_path)
    assert "the certificate of old CA expired" in only_warning([expiry])
    assert "the certificate of old CA expired" in only_warning(
        findings(issued("a.test"), pool=PoolTls(ca=str(old.cert_path)))
    )


def test_pools_that_share_an_expiring_file_cause_one_warning() -> None:
    tls = PoolTls(ca=str(issued("a.test").cert_path))
    config = Config(listeners=(), routes=(), pools=tuple(Pool(name=name, tls=tls) for name in "abc"))
    assert [place for place, _, _ in check_tls_files(config, NOW + 29 * DAY)] == [("pools", "a", "tls", "ca")]


def test_an_intermediate_certificate_can_shorten_the_expiry_but_a_root_cannot() -> None:
    site, middle, root = (
        read_certificates(pair.cert)[0]
        for pair in (issued("a.test", ca="m below r", days=90), authority("m below r"), authority("r"))
    )
    assert end_of([site, middle, root], Purpose.SERVER).title == "m below r"
    assert end_of([root], Purpose.SERVER).title == "r"
    assert end_of([site, root], Purpose.SERVER).title == "a.test"


def test_the_expiry_check_uses_the_newest_authority_if_several_share_a_name() -> None:
    old, new = (read_certificates(issued(common_name="corporate", days=days).cert)[0] for days in (3, 300))
    other = read_certificates(issued(common_name="partner", days=30).cert)[0]
    assert end_of([new, old], Purpose.CLIENT_CA).ends == new.ends
    assert end_of([new, old, other], Purpose.CLIENT_CA).ends == other.ends


def test_some_authorities_of_a_large_system_file_may_expire() -> None:
    many = [read_certificates(issued(common_name=f"root {days}", days=days).cert)[0] for days in range(1, 12)]
    assert end_of(many, Purpose.BACKEND_CA).title == "root 11"


@pytest.mark.parametrize(
    ("hosts", "names", "warned"),
    [
        (("shop.test",), ("shop.test",), False),
        (("shop.test",), ("blog.test", "www.blog.test"), True),
        (("a.shop.test",), ("*.shop.test",), False),
        (("a.b.shop.test",), ("*.shop.test",), True),
        (("*.shop.test",), ("a.b.shop.test",), False),
        (("*.shop.test",), ("*.b.shop.test",), False),
        (("*.shop.test",), ("shop.test",), True),
        (("shop.test",), ("192.0.2.1",), False),
        ((), ("blog.test",), False),
    ],
)
def test_a_certificate_without_a_matching_route_causes_a_warning(
    hosts: tuple[str, ...], names: tuple[str, ...], warned: bool
) -> None:
    found = findings(issued(*names), hosts=hosts)
    assert [message for message, _ in found if "no route here has such a host" in message] == [
        message for message, _ in found
    ]
    assert bool(found) is warned


def test_a_self_signed_certificate_may_be_for_any_host() -> None:
    assert findings(authority("localhost"), hosts=("shop.test",)) == []


def test_a_listener_cannot_use_a_certificate_that_is_only_for_clients() -> None:
    [(message, warning)] = findings(issued("me.test", usage="clientAuth"))
    assert "may not serve TLS" in message
    assert not warning


def test_a_client_certificate_that_is_only_for_servers_causes_a_warning() -> None:
    pair = issued("me.test", usage="serverAuth")
    found = findings(issued("site.test"), pool=PoolTls(cert=str(pair.cert_path), key=str(pair.key_path)))
    assert f"{pair.cert_path} was issued for servers only" in only_warning(found)


def of_member(pair: Pair, *, ca: Path | None = None, host: str = "10.0.0.1", user: str | None = None) -> list[str]:
    """Return the errors and warnings about a cluster member with this certificate."""
    tls = ClusterTls(**tls_files(pair) | ({} if ca is None else {"ca": str(ca)}))
    bind, members = Bind(host="0.0.0.0"), {"n1": f"{host}:7001"}
    member = EmbeddedCluster(name="n1", members=members, client=bind, peer=bind, data_dir="d", tls=tls)
    config = Config(listeners=(), routes=(), pools=(), user=user, coordination=Coordination(embedded=member))
    found = check_tls_files(config, NOW)
    return [f"{path[-1]}: {'warning: ' if warning else ''}{message}" for path, message, warning in found]


def test_a_member_certificate_is_checked_for_its_authority_and_usage_and_host() -> None:
    good = issued("10.0.0.1")
    assert of_member(good) == []
    [found] = of_member(good, host="n1.example")
    assert found.startswith("cert: warning:")
    assert "is for 10.0.0.1, so programs that connect to n1.example refuse it" in found
    [found] = of_member(issued("10.0.0.1", usage="clientAuth"))
    assert "is only for clients; the certificate of a member must be for both" in found
    [found] = of_member(good, ca=authority("another authority").cert_path)
    assert "must have signed it" in found
    assert any("expired on" in each for each in of_member(issued("10.0.0.1", expired=True)))
    [found] = of_member(good, ca=Path("/nowhere"))
    assert found.startswith("ca: /nowhere does not exist")


def test_the_account_of_a_member_must_be_able_to_read_its_key(tmp_path: Path) -> None:
    pair = issued("10.0.0.1")
    key = tmp_path / "key"
    key.write_bytes(pair.key)
    key.chmod(0o600)
    own = pwd.getpwuid(os.geteuid()).pw_name
    assert of_member(Pair(pair.cert_path, key), user=own) == []
    if own != "nobody":
        found = of_member(Pair(pair.cert_path, key), user="nobody")
        assert f"key: warning: the member runs as nobody, which cannot read {key}; chown nobody {key}" in found


def test_the_authorities_of_the_collector_are_checked(tmp_path: Path) -> None:
    tracing = Tracing(collector="https://collector.test", ca=str(tmp_path / "missing.pem"))
    [(place, message, warning)] = check_tls_files(Config(listeners=(), routes=(), pools=(), tracing=tracing), NOW)
    assert (place, "missing.pem" in message, warning) == (("tracing", "ca"), True, False)


def test_an_authority_without_its_root_causes_a_warning_only_for_clients(tmp_path: Path) -> None:
    site, middle, whole = issued("a.test"), authority("m below r"), tmp_path / "whole.pem"
    whole.write_bytes(middle.cert + authority("r").cert)
    assert "m below r admits no clients" in only_warning(findings(site, client_ca=middle.cert_path))
    assert findings(site, client_ca=whole, pool=PoolTls(ca=str(middle.cert_path))) == []
