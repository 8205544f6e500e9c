"""Health checks whose TLS differs from the TLS of their pool."""

import shutil
import ssl
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.reloads import ConfigFile, by_request
from tests.support.daemons.scripted import Origin, Scene, eventually
from tests.support.network.certificates import authority, issued, tls_files

NAME = "api.test"
OF_CHECKS = "authority of checks"
CHECK = {"path": "/primary", "role": "primary", "interval": "50ms", "timeout": "10s"}


def serving(ca: str, *, clients: bool = False) -> ssl.SSLContext:
    context, pair = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), issued(NAME, ca=ca)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    if clients:
        context.load_verify_locations(authority(ca).cert_path)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def of_checks() -> dict[str, Any]:
    return {**tls_files(issued("checker", ca=OF_CHECKS), ca=OF_CHECKS), "server_name": NAME}


def of_pool() -> dict[str, Any]:
    return {"ca": str(authority().cert_path), "server_name": NAME}


@pytest.fixture(scope="module")
def ports() -> Iterator[dict[str, int]]:
    """Backends without TLS and with TLS, and an API for checks that requires a client certificate."""
    with (
        Origin() as plain,
        Origin(tls=serving("test authority")) as secure,
        Origin(tls=serving(OF_CHECKS, clients=True)) as api,
    ):
        yield {"plain": plain.port, "secure": secure.port, "api": api.port}


def pool(ports: dict[str, int], served: str, checked: str, **check: object) -> dict[str, Any]:
    return {
        "backends": [f"127.0.0.1:{ports[served]}"],
        "health_check": {**CHECK, "port": ports[checked], **check},
        **({"tls": of_pool()} if served == "secure" else {}),
    }


def configuration(**pools: dict[str, Any]) -> dict[str, Any]:
    routes = [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in pools]
    return {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools}


def failed(scene: Scene, name: str, evidence: str) -> bool:
    """Wait until the backend of the pool `name` has failed its check with this evidence."""
    return eventually(
        lambda: any(
            one["pool"] == name and evidence in str(one) for one in scene.daemon.events("backend.became_unhealthy")
        )
    )


def test_checks_choose_tls_independently_of_their_pool(ports: dict[str, int], tmp_path: Path) -> None:
    passing = {
        "https_check": pool(ports, "plain", "api", tls=of_checks()),
        "plain_check": pool(ports, "secure", "plain", tls="off"),
        "other_tls": pool(ports, "secure", "api", tls=of_checks()),
        "unverified": pool(ports, "plain", "secure", tls={"verify": False}),
        "as_pool": pool(ports, "secure", "secure"),
    }
    failing = {
        "wrong_name": pool(ports, "plain", "api", tls={**of_checks(), "server_name": "other.test"}),
        "nothing_inherited": pool(ports, "secure", "secure", tls={"server_name": NAME}),
        "inherited": pool(ports, "secure", "plain", timeout="50ms"),
    }
    with closing(Scene(configuration(**passing, **failing), tmp_path)) as scene:
        assert eventually(lambda: all(scene.ask("web", f"/{name}").status == 200 for name in passing))
        assert failed(scene, "wrong_name", "Hostname mismatch")
        assert failed(scene, "nothing_inherited", "certificate verify failed")
        assert failed(scene, "inherited", "")
        assert {scene.ask("web", f"/{name}").status for name in failing} == {503}


def test_a_reload_applies_new_tls_settings_and_files_of_a_check(ports: dict[str, int], tmp_path: Path) -> None:
    ca = tmp_path / "checks.pem"
    shutil.copy(authority(OF_CHECKS).cert_path, ca)
    with closing(Scene(configuration(db=pool(ports, "plain", "plain")), tmp_path)) as scene:
        file = ConfigFile(scene.daemon)
        changed = file.content()
        changed["pools"]["db"] |= pool(ports, "plain", "api", tls={**of_checks(), "ca": "checks.pem"})
        file.write(changed)
        assert "health_check.tls changed" in by_request(scene.daemon).text
        assert eventually(lambda: scene.ask("web", "/db").status == 200)
        shutil.copy(authority().cert_path, ca)
        assert by_request(scene.daemon).ok
        assert failed(scene, "db", "certificate verify failed")
