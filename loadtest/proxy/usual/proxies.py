"""Starts each proxy with the usual site, and checks that it does all the work."""

import gzip
import json
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random

from loadtest.harness.load import expect_fields
from loadtest.harness.origin import PAGE
from loadtest.harness.processes import RunError, free_port, running, wait_listening
from loadtest.harness.proxies import RunningProxy, Site
from loadtest.harness.templates import fill
from loadtest.proxy.instructions.lockstep import connect
from loadtest.proxy.usual import site as usual
from loadtest.proxy.usual.site import DENIED, HOSTS, RATE, SECURITY_FIELDS, Visit
from tests.support.daemons.scripted import Message, Talk

LOGO = Random(1).randbytes(4096)
_READY_SECONDS = 60.0
_CHECKER, _DENIED_CLIENT = "127.2.0.1", "127.9.0.1"


def _balancer(site: Site, folder: Path, port: int, compresses: bool, admin_port: int) -> list[str]:
    listener = usual.listener((site.cert, site.key), str(folder / "access.log"))
    listener["limits"] = {"max_requests_per_connection": 1_000_000_000}
    pool = {
        "backends": [f"127.0.0.1:{backend}" for backend in site.origin.ports],
        "keepalive": {"idle": "600s", "max_idle": 1024, "max_requests": 1_000_000_000},
        "health_check": "tcp",  # requests would disturb the count of the origin
    }
    settings = {
        "workers": 1,
        "runtime_dir": str(folder / "run"),
        "shutdown_delay": "0s",
        "via": "bench",
        "admin": {"bind": f"127.0.0.1:{admin_port}"},
        "rate_limits": {"each": f"{RATE}/s"},
        "listeners": {"web": listener | {"bind": f"127.0.0.1:{port}", "compress": "gzip" if compresses else "off"}},
        "routes": usual.with_pool(usual.routes(folder / "files"), "origin"),
        "pools": {"origin": pool},
    }
    config = folder / "balancer.yaml"
    config.write_text(json.dumps(settings, indent=1), encoding="utf-8")
    return ["run", str(config)]


def _values(site: Site, folder: Path, port: int) -> dict[str, object]:
    return site.values() | {"TLS": port, "HOSTS": " ".join(HOSTS), "RATE": RATE, "FILES": folder / "files"}


def _nginx(site: Site, folder: Path, port: int, compresses: bool) -> list[str]:
    values = _values(site, folder, port) | {
        "GZIP": "on" if compresses else "off",
        "DENIED": " ".join(f"deny {network};" for network in DENIED),
        "SECURITY": " ".join(f"add_header {name} {value} always;" for name, value in SECURITY_FIELDS.items()),
    }
    return ["-p", str(folder), "-e", "stderr", "-c", str(fill("peers/usual_nginx.conf", folder / "nginx.conf", values))]


def _haproxy(site: Site, folder: Path, port: int, compresses: bool) -> list[str]:
    pem = folder / "both.pem"
    pem.write_bytes(site.cert.read_bytes() + site.key.read_bytes())
    edits = [f"http-after-response set-header {name} {value}" for name, value in SECURITY_FIELDS.items()]
    values = _values(site, folder, port) | {
        "PEM": pem,
        "GZIP": "compression algo gzip\n  compression type application/json" if compresses else "",
        "DENIED": " ".join(DENIED),
        "SECURITY": "\n  ".join(edits),
    }
    return ["-db", "-f", str(fill("peers/usual_haproxy.conf", folder / "haproxy.cfg", values))]


_PEERS = {"nginx": _nginx, "haproxy": _haproxy}


@contextmanager
def running_proxy(name: str, site: Site, *, compresses: bool, admin_port: int = 0) -> Iterator[RunningProxy]:
    """The proxy has only its port for TLS. Raises RunError."""
    folder, port = Path(tempfile.mkdtemp(dir=site.folder)), free_port()
    (folder / "files").mkdir()
    (folder / "files/logo.png").write_bytes(LOGO)
    arguments = _PEERS.get(name) or partial(_balancer, admin_port=admin_port)
    argv = [*site.command(name), *arguments(site, folder, port, compresses)]
    log = folder / "access.log"
    with running(argv, core=site.core, folder=folder, stdout=log if name == "haproxy" else folder / "out") as process:
        wait_listening(port, process, folder, _READY_SECONDS)
        yield RunningProxy(name, process.pid, 0, port, 0, 0, folder, log)


def verify(proxy: RunningProxy, *, compresses: bool) -> int:
    """Try each route and edit. Returns the bytes of a page. Raises RunError if the proxy leaves out some work."""

    def ask(target: str, host: str = HOSTS[-1], source: str = _CHECKER) -> Message:
        visit = Visit(host, target, (("accept-encoding", "gzip"), ("x-internal", "1")))
        with Talk(connect(proxy.tls_port, tls=True, source=source)) as talk:
            return talk.send(visit.http1()).response()

    expect_fields(proxy.name, ask("/fields").body)
    page, logo = ask("/shop"), ask("/logo.png")
    is_compressed = page.field("Content-Encoding") == "gzip"
    checks = {
        "compression": is_compressed == compresses,
        "the page": (gzip.decompress(page.body) if is_compressed else page.body) == PAGE,
        "the file": logo.body == LOGO,
        "added fields": all(
            {name: one.field(name) for name in SECURITY_FIELDS} == SECURITY_FIELDS for one in (page, logo)
        ),
        "removed fields": not page.field("X-Powered-By"),
        "edits of the request": ask("/edits").body == f"{_CHECKER},".encode(),
        "the prefix": ask("/api/items/1?page=2").field("X-Target") == "/items/1?page=2",
        "the rewrite": ask("/u/7").field("X-Target") == "/profile?id=7",
        "assets": ask("/assets/a.CSS").field("Cache-Control") == "max-age=604800",
        "hidden files": ask("/shop/.git").status == 404,
        "the redirect": ask("/old/a").field("Location").endswith("/new/"),
        "the fixed response": ask("/health").body == b"ok",
        "hosts": ask("/shop", "other.example").status == 404,
        "the address list": ask("/shop", source=_DENIED_CLIENT).status == 403,
    }
    if wrong := [name for name, passed in checks.items() if not passed]:
        raise RunError(f"{proxy.name} differs from the usual site in: {', '.join(wrong)}")
    return len(page.body)
