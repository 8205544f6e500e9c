"""A daemon with HTTP/3 in front of an echo origin."""

import http.client
import ssl
from contextlib import closing
from typing import Any

from tests.support.clients.http3_client import Http3Client
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import PATIENCE
from tests.support.network.certificates import issued


def tls_for(*names: str) -> dict[str, Any]:
    return {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)} for pair in map(issued, names)]}


def listener(**more: Any) -> dict[str, Any]:
    return {"bind": "127.0.0.1:0", "tls": tls_for("localhost"), "http3": "on", **more}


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
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with closing(http.client.HTTPSConnection(*daemon.address(to), context=context, timeout=PATIENCE)) as client:
        client.request("GET", target)
        return client.getresponse().getheader("Alt-Svc")
