"""Automatic certificates from a real test authority, which checks the names as Let's Encrypt does."""

import json
import socket
import ssl
import stat
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.three_balancers import NAMES, Three
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.reloads import by_request
from tests.support.network.ports import free_ports
from tests.support.real_parts.knot import KEY, KEY_NAME, Knot
from tests.support.real_parts.pebble import PATIENCE, Pebble
from tests.support.real_parts.squid import squid

pytestmark = pytest.mark.real_part("pebble")


def configuration(http: int, acme: dict[str, Any], **more: Any) -> dict[str, Any]:
    """A site that nobody can use over http, and everybody over https."""
    return {
        "listeners": {
            "http": {"bind": f"127.0.0.1:{http}", "redirect_to_https": True, "deny": ["0.0.0.0/0"]},
            "https": {"bind": "127.0.0.1:0", "tls": {"acme": acme}},
        },
        "routes": [{"name": "site", "match": {"hosts": ["site.test"]}, "respond": {"body": "hello"}}],
        **more,
    }


def shown(daemon: Daemon, host: str, *, root: str = "") -> dict[str, Any] | None:
    """The certificate that a client gets for `host`, or None if the client does not trust it."""
    context = ssl.create_default_context(cadata=root or None)
    try:
        with socket.create_connection(daemon.address("https"), PATIENCE) as plain:
            with context.wrap_socket(plain, server_hostname=host) as secured:
                return secured.getpeercert()
    except ssl.SSLCertVerificationError:
        return None


def test_a_listener_gets_its_certificate_automatically(tmp_path: Path) -> None:
    (http,) = free_ports(1)
    storage = tmp_path / "certificates"
    with Pebble(tmp_path, http=http) as pebble:
        settings = pebble.settings(storage, hosts="site.test", email="admin@site.test")
        with Daemon(configuration(http, settings), tmp_path) as daemon:
            root = pebble.root
            assert wait_until(lambda: bool(shown(daemon, "site.test", root=root)), PATIENCE), (
                daemon.stderr + pebble.said
            )
            assert daemon.events("certificate.placeholder_used")[0]["listener"] == "https"
            assert daemon.events("certificate.issued")[0]["host"] == "site.test"
            assert get(daemon.admin_address, "/api/v1/pools")[1].count(b'"failures":0') == 1
            files = [path for path in storage.rglob("*") if path.is_file()]
            assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}
            assert daemon.stop() == 0
    assert pebble.said.count("Issued certificate") == 1


def test_a_stored_certificate_serves_after_a_start_without_the_files_for_orders(tmp_path: Path) -> None:
    (http,) = free_ports(1)
    with Pebble(tmp_path, http=http) as pebble:
        acme = pebble.settings(tmp_path / "certificates", hosts="site.test")
        with Daemon(configuration(http, acme), tmp_path) as daemon:
            assert is_trusted(daemon, pebble), daemon.stderr + pebble.said
        (tmp_path / "empty.pem").touch()
        acme |= {"authority_ca": "empty.pem", "hosts": ["site.test", "new.test"]}
        with Daemon(configuration(http, acme), tmp_path) as daemon:
            assert is_trusted(daemon, pebble), daemon.stderr
            assert wait_until(lambda: bool(daemon.events("certificate.order_failed")), PATIENCE)
            assert "the file is empty" in daemon.events("certificate.order_failed")[0]["error"]
            assert not by_request(daemon).ok


def is_trusted(daemon: Daemon, pebble: Pebble, host: str = "site.test") -> bool:
    """Whether the listener gets a certificate that browsers trust within this time."""
    root = pebble.root
    return wait_until(lambda: bool(shown(daemon, host, root=root)), PATIENCE)


def test_the_authority_is_reached_through_the_outgoing_proxy(tmp_path: Path) -> None:
    (http,) = free_ports(1)
    with Pebble(tmp_path, http=http) as pebble, squid("authority.test") as proxy:
        directory = pebble.directory.replace("127.0.0.1", "authority.test")
        acme = pebble.settings(tmp_path / "certificates", hosts="site.test", authority=directory)
        environ = {"HTTPS_PROXY": f"http://127.0.0.1:{proxy}", "no_proxy": ""}
        with Daemon(configuration(http, acme), tmp_path, environ=environ) as daemon:
            assert is_trusted(daemon, pebble), daemon.stderr + pebble.said


@pytest.mark.parametrize("key_type", ["ecdsa", "rsa"])
def test_a_certificate_can_be_ordered_with_port_443_alone(tmp_path: Path, key_type: str) -> None:
    (https,) = free_ports(1)
    with Pebble(tmp_path, tls=https) as pebble:
        settings = configuration(1, pebble.settings(tmp_path / "certificates", key_type=key_type))
        settings["routes"][0]["match"] = {"hosts": ["site.test", "*.site.test"]}
        settings["listeners"] = {"https": {**settings["listeners"]["https"], "bind": f"127.0.0.1:{https}"}}
        settings["listeners"]["https"]["tls"]["acme"]["hosts"] = "site.test"
        with Daemon(settings, tmp_path) as daemon:
            assert is_trusted(daemon, pebble), daemon.stderr + pebble.said


@pytest.mark.ci
@pytest.mark.real_part("knotd")
def test_a_wildcard_certificate_is_issued_through_signed_dns_updates(tmp_path: Path) -> None:
    (tmp_path / "tsig.key").write_text(f"{KEY}\n")
    with Knot(tmp_path) as knot, Pebble(tmp_path, resolver=knot.address) as pebble:
        settings = {"server": knot.address, "key_name": KEY_NAME, "key": {"file": "tsig.key"}}
        servers = {"resolvers": knot.address, "name_servers": knot.address, "delay": "0s"}
        provider = {"name": "rfc2136", "settings": settings, **servers}
        acme = pebble.settings(tmp_path / "certificates", hosts="*.site.test", challenge="dns", dns_provider=provider)
        with Daemon(configuration(free_ports(1)[0], acme), tmp_path) as daemon:
            assert is_trusted(daemon, pebble, "any.site.test"), daemon.stderr + pebble.said + knot.said
            assert knot.texts("_acme-challenge.site.test") == []
            told = [get(daemon.admin_address, f"/api/v1/{name}") for name in ("config", "pools")]
            assert [status for status, _ in told] == [200, 200]
            assert KEY not in daemon.stderr + "".join(body.decode() for _, body in told)


def test_an_external_program_creates_the_dns_records_for_a_wildcard_certificate(tmp_path: Path) -> None:
    records = tmp_path / "records"
    program = tmp_path / "dns"
    program.write_text(f'#!/bin/sh\n[ "$1" = present ] && echo "$2 $3" > {records}\nexit 0\n')
    program.chmod(0o755)

    class Records(dict[tuple[str, str], list[str]]):
        """The DNS records of the authority, and the one that the program has written."""

        def get(self, key: tuple[str, str], default: Any = None) -> Any:
            name, _, value = records.read_text().strip().partition(" ") if records.exists() else ("", "", "")
            return [f'"{value}"'] if key == (name, "TXT") else super().get(key, default)

    with Pebble(tmp_path) as pebble:
        pebble.dns.records = Records(pebble.dns.records)
        acme = pebble.settings(
            tmp_path / "certificates", hosts="*.site.test", challenge="dns", dns_program=str(program)
        )
        with Daemon(configuration(free_ports(1)[0], acme), tmp_path) as daemon:
            assert is_trusted(daemon, pebble, "any.site.test"), daemon.stderr + pebble.said


@pytest.mark.full
@pytest.mark.parametrize(
    "faults",
    [
        {"PEBBLE_WFE_NONCEREJECT": "60", "PEBBLE_AUTHZREUSE": "0"},
        {"PEBBLE_AUTHZREUSE": "100"},
        {"PEBBLE_VA_NOSLEEP": "0", "PEBBLE_VA_SLEEPTIME": "3"},
    ],
    ids=["wrong nonces", "reused authorizations", "slow checks"],
)
def test_certificates_are_renewed_in_time_even_if_the_authority_misbehaves(
    tmp_path: Path, faults: Mapping[str, str]
) -> None:
    (http,) = free_ports(1)
    with Pebble(tmp_path, http=http, environ=faults, settings={"certificateValidityPeriod": 40}) as pebble:
        acme = pebble.settings(tmp_path / "certificates", hosts="site.test")
        with Daemon(configuration(http, acme), tmp_path) as daemon:
            assert wait_until(lambda: len(daemon.events("certificate.issued")) >= 3, 150), daemon.stderr + pebble.said
            assert not daemon.events("certificate.order_failed")
            assert is_trusted(daemon, pebble)


def test_a_failed_check_of_a_host_name_is_reported_and_repeated_after_a_reload(tmp_path: Path) -> None:
    http, https = free_ports(2)
    with Pebble(tmp_path, http=http, tls=https, hosts=()) as pebble:  # the second order uses the other challenge
        settings = configuration(http, pebble.settings(tmp_path / "certificates", hosts=["site.test", "other.test"]))
        settings["listeners"]["https"]["bind"] = f"127.0.0.1:{https}"
        with Daemon(settings, tmp_path) as daemon:
            assert wait_until(lambda: len(daemon.events("certificate.order_failed")) == 2, PATIENCE), daemon.stderr
            (remark, _) = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["remarks"]
            assert "site.test: there is no certificate yet: the authority could not check the name" in remark["text"]
            pebble.dns.records["site.test.", "A"] = ["127.0.0.1"]
            assert by_request(daemon).ok
            assert is_trusted(daemon, pebble), daemon.stderr + pebble.said


def test_an_authority_can_demand_an_external_account(tmp_path: Path) -> None:
    (http,) = free_ports(1)
    key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"
    (tmp_path / "hmac").write_text(f"{key}\n")
    customers = {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"kid-1": key}}
    with Pebble(tmp_path, http=http, settings=customers) as pebble:
        account = {"key_id": "kid-1", "key_file": str(tmp_path / "hmac")}
        acme = pebble.settings(tmp_path / "certificates", hosts="site.test", external_account=account)
        with Daemon(configuration(http, acme), tmp_path) as daemon:
            assert is_trusted(daemon, pebble), daemon.stderr + pebble.said


def test_three_balancers_order_one_certificate_and_answer_each_others_challenges(tmp_path: Path) -> None:
    """The authority reaches only one of the balancers, and any of them may order the certificate."""
    (http,) = free_ports(1)
    secret = tmp_path / "secret"
    secret.write_text("0123456789abcdef" * 4)
    with Pebble(tmp_path, http=http) as pebble:

        def extra(name: str) -> dict[str, Any]:
            acme = pebble.settings(tmp_path / name / "certificates", hosts="site.test", shared_secret_file=str(secret))
            made = configuration(http if name == "n1" else 0, acme)
            return {key: made[key] for key in ("listeners", "routes")}

        with Three(tmp_path, extra=extra) as three:
            daemons = [three.daemons[name] for name in NAMES]
            assert all(is_trusted(daemon, pebble) for daemon in daemons), three.said() + pebble.said
            serials = {str((shown(daemon, "site.test", root=pebble.root) or {})["serialNumber"]) for daemon in daemons}
            assert len(serials) == 1
    assert pebble.said.count("Issued certificate") == 1


def test_upgrades_and_restarts_do_not_order_existing_certificates_again(tmp_path: Path) -> None:
    (http,) = free_ports(1)
    with Pebble(tmp_path, http=http, hosts=("site.test", "new.test")) as pebble:
        acme = pebble.settings(tmp_path / "certificates", hosts=["site.test"])
        with Daemon(configuration(http, acme), tmp_path) as daemon:
            assert is_trusted(daemon, pebble), daemon.stderr + pebble.said
            asked = subprocess.run(
                [sys.executable, "-m", "balancer", "upgrade", "--admin", daemon.admin], capture_output=True, check=False
            )
            assert asked.returncode == 0, asked.stderr
            assert shown(daemon, "site.test", root=pebble.root)
            acme["hosts"].append("new.test")
            daemon.write(configuration(http, acme))
            assert by_request(daemon).ok
            assert is_trusted(daemon, pebble, "new.test"), daemon.stderr + pebble.said
            assert daemon.stop() == 0
        again = tmp_path / "again"
        again.mkdir()
        with Daemon(configuration(http, acme), again) as daemon:
            assert all(shown(daemon, host, root=pebble.root) for host in ("site.test", "new.test"))
            assert not daemon.events("certificate.placeholder_used")
    assert pebble.said.count("Issued certificate") == 2
