"""Real clients and servers of gRPC: all four kinds of calls, with and without TLS on each side of the balancer."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.network.certificates import authority, issued
from tests.support.real_parts.grpc_programs import FOLDER, GRPCIO, grpc_js, printed, started
from tests.support.real_parts.programs import require_program

pytestmark = pytest.mark.ci

WAYS = [f"{front}-to-{back}" for front, back in product(("plain", "tls"), repeat=2)]
KINDS = ("unary", "metadata", "server stream", "client stream", "both streams", "early status")
LIBRARIES = ["grpcio", pytest.param("grpc-js", marks=[pytest.mark.full, pytest.mark.real_part("node", "npm")])]


@pytest.fixture(scope="module")
def node_program(tmp_path_factory: pytest.TempPathFactory) -> Sequence[str]:
    return grpc_js(tmp_path_factory.mktemp("grpc-js"))


def program_of(library: str, request: pytest.FixtureRequest) -> Sequence[str]:
    return GRPCIO if library == "grpcio" else request.getfixturevalue("node_program")


@pytest.fixture(scope="module", params=LIBRARIES, ids=lambda library: f"{library} server")
def daemon(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    """It has a listener for each of the `WAYS`."""
    pair = issued("127.0.0.1", "localhost")
    files = {"cert": str(pair.cert_path), "key": str(pair.key_path)}
    fronts: dict[str, Any] = {"plain": {"http2": "on"}, "tls": {"tls": {"certificates": [files]}}}
    with started(program_of(request.param, request), "serve", **files) as server:
        plain, tls = ({"protocol": "http2", "backends": [f"127.0.0.1:{port}"]} for port in printed(server))
        configuration = {
            "workers": 1,
            "listeners": {way: {"bind": "127.0.0.1:0", "routes": [way], **fronts[way.split("-")[0]]} for way in WAYS},
            "routes": [{"name": way, "pool": way.split("-")[2]} for way in WAYS],
            "pools": {"plain": plain, "tls": {**tls, "tls": {"ca": str(authority().cert_path)}}},
        }
        with Daemon(configuration, tmp_path_factory.mktemp("daemon")) as running:
            yield running
            assert "Traceback" not in running.stderr


def target_of(daemon: Daemon, way: str) -> tuple[str, str]:
    """The address of a listener, and the file of its authority if it has TLS. Node refuses an IP address as SNI."""
    port = daemon.address(way)[1]
    return (f"localhost:{port}", str(authority().cert_path)) if way.startswith("tls") else (f"127.0.0.1:{port}", "")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_makes_all_kinds_of_calls(
    daemon: Daemon, library: str, way: str, request: pytest.FixtureRequest
) -> None:
    target, ca = target_of(daemon, way)
    with started(program_of(library, request), "try_all", target=target, ca=ca) as client:
        assert printed(client) == dict.fromkeys(KINDS, True)


@pytest.mark.full
@pytest.mark.real_part("grpcurl")
@pytest.mark.parametrize("way", WAYS)
def test_grpcurl_makes_all_kinds_of_calls(daemon: Daemon, way: str) -> None:
    target, ca = target_of(daemon, way)
    command = [str(require_program("grpcurl")), *(["-cacert", ca] if ca else ["-plaintext"])]
    command += ["-import-path", str(FOLDER), "-proto", "grpc_echo.proto", "-d", "@", target]

    def call(method: str, *words: str) -> subprocess.CompletedProcess[str]:
        messages = "".join(json.dumps({"words": [word]}) for word in words)
        return subprocess.run(
            [*command, f"test.Echo/{method}"], input=messages, capture_output=True, text=True, timeout=120, check=False
        )

    def answers(method: str, *words: str) -> list[list[str]]:
        done = call(method, *words)
        assert done.returncode == 0, done.stderr
        return [answer["words"] for answer in json.loads("[" + done.stdout.replace("}\n{", "},{") + "]")]

    assert answers("Unary", "a") == [["a"]]
    assert answers("Repeat", "a") == [["a"]] * 3
    assert answers("Join", "a", "b") == [["a", "b"]]
    assert answers("Chat", "a", "b") == [["a"], ["b"]]
    assert "Code: PermissionDenied\n  Message: not for you: 100 %" in call("Refuse", *["a" * 2_000_000] * 2).stderr
