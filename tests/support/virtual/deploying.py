"""Runs commands against a virtual daemon. Time passes while `balancer deploy` sleeps."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli import running_daemon
from balancer.cli.deploy import run as deploy_run
from balancer.cli.main import main
from balancer.transport.api.http_message import Request
from tests.support.virtual.daemon import Call, VirtualDaemon

BLUE, GREEN, RED, SPARE = (f"10.0.0.{number}:80" for number in range(1, 5))


def file(backends: str = BLUE, keys: str = "") -> str:
    return f"log: {{access: off}}\npools: {{app: {{backends: [{backends}], {keys}}}}}"


class Terminal:
    """Runs the command. Meanwhile clients send `rate` requests per second, and `meanwhile` runs at each pause."""

    def __init__(self, virtual: VirtualDaemon, patch: pytest.MonkeyPatch) -> None:
        self.virtual = virtual
        self.rate = 4
        self.calls: list[Call] = []
        self.events: list[dict[str, Any]] = []
        self.meanwhile: Callable[[], object] = bool
        self._patch = patch
        self._take_commands()

    def _take_commands(self) -> None:
        self._patch.setattr(deploy_run, "sleep", self._sleep)
        self._patch.setattr(
            running_daemon.RunningDaemon, "_exchange", lambda _, *request: self.virtual.run(self.exchange(*request))
        )

    def command(self, *words: str) -> Result:
        self._take_commands()
        return CliRunner().invoke(main, [*words, "--admin", "unix:/virtual"], catch_exceptions=False)

    def done(self, *words: str) -> str:
        """Run a command that must succeed, and return its output."""
        result = self.command(*words)
        assert result.exit_code == 0, result.output
        return result.output

    async def exchange(self, method: str, path: str, body: bytes, further: Any = (), timeout: float = 0) -> Any:
        headers = self.virtual.admin_headers | dict(further)
        return await self.virtual.components.admin_api(Request(method, path, "1.1", headers, body))

    def _sleep(self, seconds: float) -> None:
        self.calls += self.virtual.traffic(self.rate, seconds, "/client")
        self.meanwhile()

    def deploy(self, *words: str, pools: str = "app") -> int:
        result = self.command("deploy", pools, *words, "--json")
        self.events = [json.loads(line) for line in result.stdout.splitlines()]
        return result.exit_code

    def at(self, percent: int, action: Callable[[], object]) -> None:
        def once() -> None:
            if f" {percent} %" in self.pool()["deployment"]:
                self.meanwhile = bool
                action()

        self.meanwhile = once

    def said(self, text: str) -> bool:
        return any(text in event["text"] for event in self.events)

    def verdicts(self) -> list[str]:
        return [event["verdict"] for event in self.events if "verdict" in event]

    def pool(self) -> Any:
        return self.virtual.admin("/api/v1/pools")["pools"][0]

    def addresses(self) -> list[str]:
        return [each["address"] for each in self.pool()["backends"]]

    def differs(self) -> Any:
        return self.virtual.admin("/api/v1/config")["differs"]
