"""A daemon with HTTP/3 in front of an echo origin."""

import hashlib
import http.client
import ssl
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.clients.http3_client import Http3Client
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.network.certificates import issued
from tests.support.real_parts.browser_page import Page

_PROTOCOL = """new Promise((resolve, reject) => {
    const url = location.origin + "/?" + Math.random();
    new PerformanceObserver((entries, observer) => entries.getEntriesByName(url).forEach((entry) => {
        observer.disconnect();
        resolve(entry.nextHopProtocol);
    })).observe({type: "resource"});
    fetch(url, {method: "POST", body: "x"}).then((response) => response.text()).catch(reject);
})"""


def tls_for(*names: str) -> dict[str, Any]:
    return {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)} for pair in map(issued, names)]}


def listener(**more: Any) -> dict[str, Any]:
    timeouts = {"head": "1m", **more.pop("timeouts", {})}  # this also limits a handshake, on a busy machine
    return {"bind": "127.0.0.1:0", "tls": tls_for("localhost"), "http3": "on", "timeouts": timeouts, **more}


def configuration(origin: int, workers: int = 1, **listeners: Any) -> dict[str, Any]:
    return {
        "workers": workers,
        "listeners": {"web": listener(), **listeners},
        "routes": [{"name": "all", "pool": "echo"}],
        "pools": {"echo": {"backends": [f"127.0.0.1:{origin}"], "outlier_detection": "off"}},
    }


def connect(daemon: Daemon, to: str = "web", **options: Any) -> Http3Client:
    return Http3Client(daemon.address(to)[1], **options)


def announced(daemon: Daemon, to: str = "web", target: str = "/") -> str | None:
    """The field Alt-Svc of a response over TCP."""
    return over_tcp(daemon, to, target).getheader("Alt-Svc")


def over_tcp(daemon: Daemon, to: str = "web", target: str = "/") -> http.client.HTTPResponse:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with closing(http.client.HTTPSConnection(*daemon.address(to), context=context, timeout=PATIENCE)) as client:
        client.request("GET", target)
        return client.getresponse()


@contextmanager
def browser_at(daemon: Daemon, protocol: str = "h3") -> Iterator[Page]:
    """A browser that has loaded `/` over TCP, and now uses `protocol`.

    For QUIC, Chromium accepts only a public authority, unless QUIC is forced for some port of the host. So it is
    forced for a port that is never used.
    """
    key = x509.load_pem_x509_certificate(issued("localhost").cert).public_key()
    digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    trust = f"--ignore-certificate-errors-spki-list={b64encode(digest).decode()}"
    with Page(daemon.folder / "profile", trust, "--origin-to-force-quic-on=shop.test:1") as page:
        page.visit(f"https://shop.test:{daemon.address('web')[1]}")
        page.open("/")
        assert page.run("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        assert wait_until(lambda: protocol_of(page) == protocol, PATIENCE)
        yield page


def protocol_of(page: Page) -> str:
    """Make a POST, and return its protocol."""
    return str(page.run(_PROTOCOL))
