"""The examples of the how-to as printed, with a real Redis and two workers. Only addresses and paths are replaced."""

import hmac
import json
import re
import socket
import subprocess
import sys
import threading
import venv
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.daemons.daemon import Daemon, children_of, is_alive
from tests.support.daemons.http3_site import listener
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Origin, Talk, eventually, ok, request
from tests.support.daemons.upgrades import upgrade
from tests.support.network.quic_site import needs_http3
from tests.support.real_parts.programs import require_program

pytestmark = needs_http3
PAGE = (Path(__file__).parents[3] / "docs/how-to/python-rules.md").read_text()
VERSIONS = {"V1_0": 2, "V1_1": 2, "V2_0": 3, "V3ONLY": 30}  # libcurl's names, and its numbers for the response


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)


def start_redis(stack: ExitStack, folder: Path) -> int:
    redis = import_module("redis")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port: int = free.getsockname()[1]
    command = [str(require_program("redis-server")), "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL)).kill)

    def is_filled() -> bool:
        with suppress(redis.ConnectionError), redis.Redis("127.0.0.1", port) as client:
            return bool(client.hset("tenant:a.shop.example", mapping={"region": "us", "id": "17"}))
        return False

    assert eventually(is_filled)
    return port


def python_with_only_redis(folder: Path) -> Path:
    venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/*/site-packages")
    installed = Path(import_module("redis").__path__[0]).parent
    for each in (*installed.glob("redis*"), *installed.glob("async_timeout*")):
        (packages / each.name).symlink_to(each)
    return folder / "bin/python"


def start_origin(stack: ExitStack, number: str) -> str:
    origin = stack.enter_context(Origin())
    origin.fallback = lambda talk, got: bool(talk.send(ok(got.body, f"X-Seen: {number} {got.field('x-tenant')}")))
    return f"127.0.0.1:{origin.port}"


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    folder = tmp_path_factory.mktemp("examples")
    with ExitStack() as stack:
        port = start_redis(stack, folder)
        python = python_with_only_redis(folder / "venv")
        (folder / "webhook.secret").write_text("secret\n")
        listeners = {"web": listener(), "plain": {"bind": "127.0.0.1:0"}}
        settings: dict[str, Any] = {"workers": 2, "listeners": listeners, "routes": [], "pools": {}}
        for code, text in zip(blocks("python")[:3], blocks("yaml")[:3], strict=True):
            (folder / code.split()[1]).write_text(code.replace("6379", str(port)))
            local = re.sub(r"10\.0\.0\.(\d):8000", lambda found: start_origin(stack, found[1]), text)
            part = yaml.safe_load(local.replace("/srv/shop/.venv/bin/python", str(python)))
            settings["routes"] += part["routes"]
            settings["pools"] |= part["pools"]
        daemon = stack.enter_context(Daemon(settings, folder))
        assert eventually(lambda: len(daemon.events("function.started")) == 3)
        yield daemon
        assert daemon.stop() == 0
        assert not list(daemon.runtime_dir.glob("python-*"))
        assert "Traceback" not in daemon.stderr
        assert not daemon.events("function.failed")


def signature(body: bytes) -> str:
    return "sha256=" + hmac.new(b"secret", body, "sha256").hexdigest()


def use_examples(daemon: Daemon, version: str, size: int) -> None:
    curl = import_module("curl_cffi")

    def post(path: str, body: bytes, headers: dict[str, str] | None = None) -> str | int:
        url = daemon.listening["web"][0] + path
        wanted = curl.CurlHttpVersion[version]
        got = curl.post(url, data=body, headers=headers, http_version=wanted, verify=False, timeout=PATIENCE)
        assert got.http_version == VERSIONS[version]
        if got.status_code != 200:
            return int(got.status_code)
        assert got.content == body
        return str(got.headers["x-seen"]).strip()

    def chat(model: str, last: str) -> str | int:
        return post("/v1/chat/completions", json.dumps({"model": model, "messages": ["a", "b", last]}).encode())

    body = bytes(range(256)) * (size // 256)
    assert post("/hooks", body, {"x-hub-signature-256": signature(body)}) == "1"
    assert post("/hooks", body[1:], {"x-hub-signature-256": signature(body)}) == 403
    assert post("/", body, {"Host": "a.shop.example", "X-Tenant": "forged"}) == "3 17"
    assert post("/", b"", {"Host": "b.shop.example"}) == 404
    assert chat("llama-8b", "x" * 3 * size) == "4"
    assert {chat("llama-70b", last) for last in "cde"} in ({"5"}, {"6"})
    assert chat("other", "") == 400


@pytest.mark.parametrize("version", VERSIONS)
def test_the_examples_work_with_large_bodies(daemon: Daemon, version: str) -> None:
    use_examples(daemon, version, 1 << 20)


def test_the_printed_unit_test_passes(daemon: Daemon) -> None:
    subprocess.run([sys.executable, "-c", blocks("python")[-1]], cwd=daemon.folder, check=True, timeout=PATIENCE)


@pytest.mark.parametrize("change", ["reload", "upgrade"])
def test_no_request_fails_during_a_change(daemon: Daemon, change: str) -> None:
    old = {event["pid"] for event in daemon.events("function.started")} & {*children_of(daemon.pid)}
    assert len(old) == 3
    changed = threading.Event()

    def keep_using() -> None:
        while True:
            is_last = changed.wait(0.1)
            for version in VERSIONS:
                use_examples(daemon, version, 256)
            if is_last:
                return

    slow = request("/hooks", f"X-Hub-Signature-256: {signature(b'ab')}", method="POST", body=b"ab")
    with Talk(socket.create_connection(daemon.address("plain"))) as uploading, ThreadPoolExecutor() as threads:
        uploading.send(slow[:-1])
        using = threads.submit(keep_using)
        try:
            assert by_request(daemon).ok if change == "reload" else upgrade(daemon)[0] == 200
        finally:
            changed.set()
        using.result()
        assert not eventually(lambda: not all(map(is_alive, old)), 1.5)
        assert uploading.send(b"b").response().body == b"ab"
    assert eventually(lambda: not any(map(is_alive, old)))
