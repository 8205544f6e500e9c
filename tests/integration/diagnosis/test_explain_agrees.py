"""`explain` and a real daemon agree about random requests to random configurations.

The access log, the response and the head that a backend got show what the daemon did. Each request is explained twice:
from the file, and by the daemon.
"""

import http.client
import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

from balancer.cli.local_config import read_local_config
from balancer.config.model import Config
from balancer.diagnosis.explaining.explanation import Explanation, FieldChange
from balancer.diagnosis.explaining.field_changes import NEW_ID
from balancer.diagnosis.explaining.messages import BACKEND_NAME, CORS_OF_BACKEND, OF_SERVICE
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.reloads import by_request
from tests.support.network.certificates import issued
from tests.support.network.ports import free_ports
from tests.support.origins.explained_origins import (
    PATIENCE,
    RESPONSE_FIELDS,
    Fields,
    LoginService,
    Origin,
    Received,
    send,
)
from tests.support.running.tiers import scaled
from tests.support.samples.random_sites import COMPARED_SECRET, SET_SECRET, Machine, RandomSite, Request

REQUESTS = 50  # for each configuration
OF_CONNECTION = ("date", "content-length", "connection")


@dataclass
class Served:
    """What the daemon did with a request. `line` is its line in the access log."""

    request: Request
    status: int
    fields: Fields
    received: list[Received]
    line: dict[str, Any]


class Bench:
    """One daemon, which is reloaded for each configuration, and its backends."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._received: list[Received] = []
        self._log = folder / "access.log"
        self._logged = 0
        pair = issued("shop.example")
        (folder / "site").mkdir()
        (folder / "site" / "x").write_text("a file")
        self.machine = Machine(
            listeners=dict(zip(("web", "edge", "secure"), free_ports(3), strict=True)),
            backends=[stack.enter_context(Origin(self._received)).port for _ in range(4)],
            login_service=stack.enter_context(LoginService([])).port,
            certificate={"cert": str(pair.cert_path), "key": str(pair.key_path)},
            folder=str(folder / "site"),
        )
        self.daemon = stack.enter_context(Daemon(self._file(RandomSite(-1, self.machine)), folder))

    def _file(self, site: RandomSite) -> dict[str, Any]:
        return site.content | {"log": {"access": str(self._log)}}

    def use(self, site: RandomSite) -> Config:
        self.daemon.write(self._file(site))
        reloaded = by_request(self.daemon)
        assert reloaded.ok, reloaded.text
        return read_local_config(str(self.daemon.config_path)).config

    def serve(self, requests: Sequence[Request]) -> list[Served]:
        served = []
        for one in requests:
            port, tls = self.machine.listeners[one.listener], one.listener == "secure"
            status, fields = send(port, one.method, one.target, one.fields, peer=one.peer, tls=tls)
            served.append(Served(one, status, fields, self._received.copy(), {}))
            self._received.clear()
        assert wait_until(lambda: self._new_lines().count(b"\n") >= len(requests), PATIENCE)
        lines = self._new_lines()
        self._logged += len(lines)
        for one, line in zip(served, lines.splitlines(), strict=True):
            one.line = json.loads(line)
        return served

    def _new_lines(self) -> bytes:
        with self._log.open("rb") as file:
            file.seek(self._logged)
            return file.read()

    def question(self, request: Request) -> Question:
        scheme = "https" if request.listener == "secure" else "http"
        return Question(
            method=request.method,
            url=f"{scheme}://127.0.0.1:{self.machine.listeners[request.listener]}{request.target}",
            headers=tuple(f"{name}: {value}" for name, value in request.fields),
            client=request.peer,
            user=request.user,
        )

    def ask(self, question: Question) -> bytes:
        with closing(http.client.HTTPConnection(*self.daemon.admin_address, timeout=PATIENCE)) as connection:
            body = msgspec.json.encode(question)
            connection.request("POST", "/api/v1/explain", body, self.daemon.admin_headers)
            response = connection.getresponse()
            answer = response.read()
        assert response.status == 200, answer
        return answer


@pytest.fixture(scope="module")
def bench(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    with ExitStack() as stack:
        yield Bench(stack, tmp_path_factory.mktemp("explain"))


def check_fields(before: Fields, changes: Sequence[FieldChange], real: Fields, stand_ins: dict[bytes, str]) -> None:
    """Check that the changes turn the fields `before` into the `real` ones. A hidden value can be any value."""
    expected: dict[str, list[str]] = {}
    for name, value in before:
        expected.setdefault(name.lower(), []).append(re.escape(value))
    for change in changes:
        name, value = change.name.lower(), change.value
        if change == CORS_OF_BACKEND:
            name = "access-control-allow-origin"
        if change.action != "add":
            expected.pop(name, None)
        if change.action != "remove":
            for stand_in, text in stand_ins.items():
                value = value and value.replace(stand_in.decode(), text)
            if change.value == OF_SERVICE.decode() and not value:
                continue  # the login service has reported no user
            expected.setdefault(name, []).append(".*" if value is None else re.escape(value))
    found: dict[str, list[str]] = {}
    for name, value in real:
        found.setdefault(name.lower(), []).append(value)
    assert sorted(found) == sorted(expected)
    for name, values in found.items():
        assert re.fullmatch(", ".join(expected[name]), ", ".join(values)), (name, values, expected[name])


def check(found: Explanation, served: Served) -> None:
    line, request, action = served.line, served.request, found.action
    assert action is not None
    assert (found.listener.name, found.route or "-") == (line["listener"], line["route"])
    if found.client.scheme:  # the head was readable
        assert found.client.address == line["client"]
    assert (action.reason or "ok") == line["reason"]
    assert all(each.route != found.route and each.reason for each in found.passed_over)
    if action.kind == "files":
        assert (line["pool"], served.received) == ("-", [])
        return
    response = [(name, value) for name, value in served.fields if name.lower() not in OF_CONNECTION]
    if action.status is not None:
        assert (action.status, served.received) == (served.status, [])
        assert action.location == dict(served.fields).get("Location")
        if all(change.name != "Content-Type" for change in found.response_fields):
            response = [(name, value) for name, value in response if name != "Content-Type"]
        check_fields([], found.response_fields, response, {})
        return
    assert found.pool is not None
    (received,) = served.received
    assert (found.pool.name, 200, found.target) == (line["pool"], served.status, received.target)
    (backend,) = [each for each in found.pool.backends if each.address == f"127.0.0.1:{received.port}"]
    assert backend.share > 0
    assert backend.name == line["backend"] == (found.pool.backend or backend.name)
    stand_ins = {NEW_ID: line["id"], BACKEND_NAME: backend.address, OF_SERVICE: request.user or ""}
    check_fields(request.fields, found.request_fields, received.fields, stand_ins)
    check_fields(RESPONSE_FIELDS, found.response_fields, response, {})


def outcome_of(found: Explanation) -> str:
    action = found.action
    assert action is not None
    if action.kind == "refusal":
        return f"{action.status} {action.reason}"
    return "redirect_to_https" if found.route == "redirect_to_https" else action.kind


def features_of(found: Explanation, request: Request) -> Iterator[str]:
    """Yield what an explanation has shown, so that the test can report that it covers these cases."""
    if found.client.proxy is not None:
        yield "behind a trusted proxy"
    if found.target not in (None, request.target):
        yield "rewritten path"
    if found.pool is not None and found.pool.backend is not None:
        yield "one backend named"
    yield from {f"gate {gate.kind} {gate.verdict}" for gate in found.gates}
    yield from {f"passed over by {each.condition}" for each in found.passed_over}


@pytest.mark.parametrize(
    "seeds",
    [
        range(1),
        pytest.param((1, 2, 3, 4, 5, 7, 10, 22), marks=pytest.mark.ci),  # each adds an outcome or a feature
        pytest.param(range(1, 23), marks=pytest.mark.full),
        pytest.param(range(1000, 1000 + scaled(40)), marks=[pytest.mark.full, pytest.mark.timeout(3600)]),
    ],
    ids=lambda seeds: f"{len(seeds)} configurations",
)
def test_explain_agrees_with_what_the_daemon_does(bench: Bench, seeds: Sequence[int]) -> None:
    outcomes: Counter[str] = Counter()
    features: Counter[str] = Counter()
    for seed in seeds:
        site = RandomSite(seed, bench.machine)
        config = bench.use(site)
        for served in bench.serve([site.request() for _ in range(REQUESTS)]):
            question = bench.question(served.request)
            from_file, answer = explain(config, checked(question)), bench.ask(question)
            for found in (from_file, msgspec.json.decode(answer, type=Explanation)):
                try:
                    check(found, served)
                except (AssertionError, ValueError) as error:
                    error.add_note(f"seed {seed}, {bench.daemon.config_path}\n{served}\n{found}")
                    raise
            assert SET_SECRET.encode() not in answer
            assert COMPARED_SECRET.encode() not in answer or COMPARED_SECRET in str(question.headers)
            outcomes[outcome_of(from_file)] += 1
            features.update(features_of(from_file, served.request))
    print(f"\n{outcomes.total():,} requests to {len(seeds)} configurations agree, from the file and from the daemon")
    for name, count in (*outcomes.most_common(), *sorted(features.items())):
        print(f"{count:8,}  {name}")
    assert len(outcomes) >= (6 if len(seeds) == 1 else 13), "the random requests must reach many outcomes"
