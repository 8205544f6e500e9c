"""The shared configuration `site`. Its route /edition tells a client which text a worker uses.

It also moves the downloads to a pool that buffers them. A balancer without it serves them from the pool `app`.
"""

from collections.abc import Sequence

import yaml

from tests.support.daemons.usual_site import SHOP

EDITION_PATH = "/edition"
DOWNLOAD_PATH = "/pool/panorama.jpg"


def text(edition: str, ports: Sequence[int], *, health_check: str = "/healthz", error_page: str = "on") -> str:
    """Each edition changes the health check of the pool `news`, so that its push probes this pool."""

    def route(name: str, path: str, **action: object) -> dict[str, object]:
        return {"name": name, "match": {"hosts": [SHOP], "path": path}, **action}

    backends = [f"127.0.0.1:{port}" for port in ports]
    settings = {
        "routes": [
            route("edition", EDITION_PATH, respond={"body": edition}),
            route("downloads", DOWNLOAD_PATH, pool="downloads"),
            route("news", "/news", pool="news", error_pages=error_page),
        ],
        "pools": {
            "downloads": {"backends": backends, "buffer_responses": "on"},
            "news": {"backends": backends.copy(), "health_check": f"{health_check}?{edition}"},
        },
    }
    return yaml.safe_dump(settings, sort_keys=False)


def edition_in(text: str) -> str:
    return yaml.safe_load(text)["routes"][0]["respond"]["body"]
