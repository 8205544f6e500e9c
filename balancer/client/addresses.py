"""The forms in which a user gives the addresses of a cluster."""

import os
import re
from collections.abc import Mapping, Sequence
from typing import Final

ENDPOINTS: Final = "BALANCER_ENDPOINTS"
DEFAULT: Final = "127.0.0.1:2379"
NO_CLUSTER: Final = f"start a test cluster with `balancer cluster dev`, or give your cluster's addresses in {ENDPOINTS}"

_HOST_AND_PORT: Final = re.compile(r"(?!unix:)[^/]+:\d+/?")


def urls_of(endpoints: Sequence[str] | str | None, *, tls: bool, environ: Mapping[str, str] = os.environ) -> list[str]:
    """Return one URL for each address. None means the addresses in the environment. `tls` decides a missing scheme."""
    if endpoints is None:
        endpoints = environ.get(ENDPOINTS) or DEFAULT
    if isinstance(endpoints, str):
        endpoints = endpoints.split(",")
    scheme = "https" if tls else "http"
    addresses = [address.strip() for address in endpoints if address.strip()]
    return [f"{scheme}://{address}" if _HOST_AND_PORT.fullmatch(address) else address for address in addresses]
