"""The status contains the last minute of all workers, and the problems that an operator must solve."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, configuration, get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Origin
from tests.support.network.certificates import issued
from tests.support.network.ports import free_ports

REQUESTS = 40


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    made = Origin()
    yield made
    made.close()


@pytest.fixture(scope="module")
def text(origin: Origin) -> dict[str, Any]:
    """A configuration with two workers and three pools. One pool works, one answers only with errors, and the only
    backend of the third refuses connections. The disk of the access log is full.
    """
    origin.on("/broken", lambda talk, _: bool(talk.send("HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n")))
    expired = issued("old.test", expired=True)
    certificate = {"cert": str(expired.cert_path), "key": str(expired.key_path)}
    text = configuration(ports=[origin.port])
    text["pools"]["dead"] = {"backends": [f"127.0.0.1:{free_ports(1)[0]}"], "retry": "off"}
    text["log"] = {"access": "/dev/full"}
    text["pools"]["broken"] = {"backends": [f"127.0.0.1:{origin.port}"]}
    text["routes"][:0] = [
        {"name": "dead", "match": {"path": "/dead"}, "pool": "dead"},
        {"name": "broken", "match": {"path": "/broken"}, "pool": "broken"},
        {"name": "closed", "match": {"path": "/closed"}, "respond": {"status": 503, "body": "closed"}},
    ]
    text["listeners"]["secure"] = {"bind": "127.0.0.1:0", "tls": {"certificates": [certificate]}}
    return text


@pytest.fixture(scope="module")
def daemon(text: dict[str, Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with Daemon(text, tmp_path_factory.mktemp("status")) as daemon:
        yield daemon


def status(daemon: Daemon) -> dict[str, Any]:
    found = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])
    assert isinstance(found, dict)
    return found


def backend(daemon: Daemon, pool: str) -> dict[str, Any]:
    [found] = next(each["backends"] for each in status(daemon)["pools"] if each["name"] == pool)
    assert isinstance(found, dict)
    return found


def test_the_last_minute_includes_the_requests_of_all_workers(daemon: Daemon) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda _: get(daemon.address("web"), "/")[0], range(REQUESTS))) == {200}
    found = backend(daemon, "origins")["last_minute"]
    assert (found["requests"], found["errors"]) == (REQUESTS, 0)
    assert found["per_second"] > 0
    assert 0 < found["latency"]["p50_ms"] <= found["latency"]["p99_ms"]


def test_the_status_shows_a_failing_backend_that_stays_in_use(daemon: Daemon) -> None:
    assert {get(daemon.address("web"), "/dead")[0] for _ in range(8)} == {502}
    assert wait_until(lambda: backend(daemon, "dead")["kept_in_use"], PATIENCE)
    found = backend(daemon, "dead")
    assert found["state"] == "up"
    assert "failures in a row" in found["kept_in_use"]
    assert "no other backend does better" in found["kept_in_use"]
    assert found["last_minute"]["errors"] == 8


def test_the_status_names_pools_whose_requests_fail_with_the_reason(daemon: Daemon) -> None:
    for path, status in (("/broken", 500), ("/dead", 502), ("/closed", 503)):
        assert {get(daemon.address("web"), path)[0] for _ in range(12)} == {status}
    problems = json.loads(get(daemon.admin_address, "/api/v1/status")[1])["problems"]
    found = {
        each["pool"]: (each["kind"], each["text"].partition("last minute")[2].partition("reached")[0])
        for problem in problems
        for each in (problem, *problem["effects"])
        if each["kind"] in ("error_responses", "requests_fail", "some_requests_fail")
    }
    assert found == {
        "broken": ("error_responses", ": backends answered 12 of them with an error (5xx)"),
        "dead": ("requests_fail", ", because the backend refuses connections or cannot be "),
    }


def test_lost_lines_of_the_access_log_are_shown_with_the_cause(daemon: Daemon) -> None:
    def lost() -> list[str]:
        get(daemon.address("web"), "/hello")
        problems = json.loads(get(daemon.admin_address, "/api/v1/status")[1])["problems"]
        return [each["text"] for each in problems if each["kind"] == "log_lines_lost"]

    assert wait_until(lost, PATIENCE)
    [text] = lost()
    assert text.endswith("access log /dev/full were lost in the last minute: No space left on device")


def test_the_status_shows_a_refused_file_until_a_reload_succeeds(daemon: Daemon, text: dict[str, Any]) -> None:
    def refusals() -> list[dict[str, Any]]:
        return [remark for remark in status(daemon)["remarks"] if remark["subject"] == "configuration"]

    assert refusals() == []
    daemon.write({**text, "pools": {}, **{f"wrong{number}": 1 for number in range(9)}})
    assert not by_request(daemon).ok
    [refusal] = refusals()
    assert len(refusal["details"]) == 6
    assert refusal["details"][0].startswith(str(daemon.config_path))
    assert refusal["details"][-1].startswith("and ")
    daemon.write(text)
    assert by_request(daemon).ok
    assert refusals() == []


def test_expired_certificates_are_shown(daemon: Daemon) -> None:
    [remark] = [remark for remark in status(daemon)["remarks"] if remark["subject"] == "certificate"]
    assert remark["text"].endswith("the certificate of old.test expired on 2020-01-02; renew it")
