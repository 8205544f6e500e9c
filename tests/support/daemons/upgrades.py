"""Upgrades of a running daemon."""

import http.client
import json
from contextlib import closing
from typing import Any

from tests.support.daemons.daemon import Daemon

UPGRADE_SECONDS = 120.0


def upgrade(daemon: Daemon) -> tuple[int, dict[str, Any]]:
    """By the admin API, as `balancer upgrade` does. Returns when it has an outcome."""
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=UPGRADE_SECONDS)) as connection:
        connection.request("POST", "/api/v1/upgrade", b"", daemon.admin_headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())
