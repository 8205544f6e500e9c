"""The health service of grpcio as an example of gRPC. Its server and its client run in child processes."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.network.certificates import issued
from tests.support.origins import grpc_health_server

_CLIENT = """
import sys, grpc
from grpc_health.v1 import health_pb2 as messages, health_pb2_grpc as services
with grpc.insecure_channel(sys.argv[1], options=[("grpc.enable_http_proxy", 0)]) as channel:
    stub = services.HealthStub(channel)
    print(stub.Check(messages.HealthCheckRequest(), timeout=30).status)
    print(next(stub.Watch(messages.HealthCheckRequest(), timeout=30)).status)
    try:
        stub.Check(messages.HealthCheckRequest(service="unknown"), timeout=30)
    except grpc.RpcError as error:
        print(error.code().name)
"""
ANSWERS = ["1", "1", "NOT_FOUND"]
"""What `ask` returns if a unary call, a stream and an error all pass."""


@contextmanager
def health_server(folder: Path) -> Iterator[dict[str, int]]:
    """Yield the ports `plain` and `secure`."""
    pair = issued("localhost")
    files = (grpc_health_server.__file__, pair.cert_path, pair.key_path, folder / "grpc.sock")
    with subprocess.Popen([sys.executable, *map(str, files)], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.kill()


def ask(address: tuple[str, int]) -> list[str]:
    command = [sys.executable, "-c", _CLIENT, f"{address[0]}:{address[1]}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()
