"""The supervisor's side of `explain`."""

import asyncio
import json
import threading

import pytest

from balancer.admin.status import BackendStatus
from balancer.config.load import load
from balancer.daemon.admin import explanations
from balancer.daemon.messages.worker import Prepare
from balancer.transport.api.http_server import Request

FILE = b"""
listeners: {web: {bind: "0.0.0.0:80"}}
routes: [{name: all, pool: web}]
pools: {web: {backends: ["a.test:1"]}}
"""


async def no_backends(pool: str) -> list[BackendStatus]:
    return []


def supervisor() -> explanations.Explanations:
    """The backend of this supervisor has no address."""
    generation = Prepare(1, load(FILE, "test.yaml", {}).config, ())
    return explanations.Explanations(lambda: generation, no_backends, lambda slot: None)


async def ask(answering: explanations.Explanations) -> dict:
    request = Request(method="POST", target="/api/v1/explain", version="1.1", headers={}, body=b'{"url": "http://a/"}')
    return json.loads((await answering.paths[request.path]["POST"](request)).body)


def test_a_backend_without_an_address_is_listed_and_the_request_gets_503() -> None:
    found = asyncio.run(ask(supervisor()))
    assert (found["action"]["status"], found["pool"]["backends"][0]["state"]) == (503, "unresolved")


def test_explanations_run_outside_the_thread_of_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = []
    explain = explanations.explain

    def recorded(*arguments):
        threads.append(threading.current_thread())
        return explain(*arguments)

    monkeypatch.setattr(explanations, "explain", recorded)
    asyncio.run(ask(supervisor()))
    assert threads not in ([], [threading.current_thread()])
