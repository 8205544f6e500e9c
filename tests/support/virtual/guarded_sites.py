"""Short forms for sites with guarded routes."""

import json
from typing import Any

from tests.support.virtual.daemon import VirtualDaemon

APP: dict[str, Any] = {"pool": "app"}
OFFICE: dict[str, Any] = {"allow": "10.0.0.0/8", **APP}
LOGIN: dict[str, Any] = {"forward_auth": "login", **APP}
REFUSAL: dict[str, Any] = {"respond": {"status": 403}}


def text_of(*routes: dict[str, Any], **listener: object) -> str:
    sections = {
        "listeners": {"web": {"bind": "127.0.0.1:8080", **listener}},
        "rate_limits": {"few": {"requests": "1/h", "burst": 3}},
        "routes": [{"name": f"r{number}", **route} for number, route in enumerate(routes)],
        "pools": {"app": {"backends": ["10.0.0.1:80"]}, "login": {"backends": ["10.0.0.2:80"]}},
    }
    return "\n".join(f"{key}: {json.dumps(value)}" for key, value in sections.items())


def at(route: dict[str, Any], **match: object) -> dict[str, Any]:
    return {"match": match, **route}


def arrival(virtual: VirtualDaemon, target: str, *fields: str, **options: Any) -> str | int:
    """Return the target that the application gets, or the status of a refusal."""
    status = virtual.ask(target, *fields, **options).status
    return virtual.backend("10.0.0.1:80").targets[-1] if status == 200 else status
