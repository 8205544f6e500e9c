"""A daemon whose route NAME serves the host NAME.test, and what its operator sees."""

import json
from collections.abc import Mapping
from typing import Any

from click.testing import CliRunner

from balancer.cli import why
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import get
from tests.support.daemons.scripted import Origin, eventually


def sites(origin: Origin, **routes: Mapping[str, object]) -> dict[str, Any]:
    return {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0", "http2": "on"}},
        "routes": [
            {"name": name, "match": {"hosts": [f"{name}.test"]}, "pool": "app", **keys} for name, keys in routes.items()
        ],
        "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"]}},
    }


def url(daemon: Daemon, site: str, target: str = "/", listener: str = "web") -> str:
    return daemon.listening[listener][0].replace("127.0.0.1", f"{site}.test") + target


def problems(daemon: Daemon) -> list[dict[str, Any]]:
    """The problems of `status` that concern logins. A busy machine can cause others."""
    found = json.loads(get(daemon.admin_address, "/api/v1/status")[1])["problems"]
    return [each for each in found if any(word in json.dumps(each) for word in ("login", "provider"))]


def only_problem(daemon: Daemon) -> str:
    """Wait for a problem, and return its text and remedy."""
    assert eventually(lambda: problems(daemon))
    [problem] = problems(daemon)
    assert problem["remedy"]
    return " ".join([problem["text"], *problem["details"], problem["remedy"]])


def explanation(daemon: Daemon, request_id: str) -> str:
    """What `balancer why` prints, in one line."""
    arguments = ["--admin", daemon.admin, request_id]
    assert eventually(lambda: CliRunner().invoke(why.command, arguments).exit_code == 0)
    return " ".join(CliRunner().invoke(why.command, arguments).output.split())
