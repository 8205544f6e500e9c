"""Servers of grpcio for health checks. Run this file with a certificate, its key and the path of a Unix socket.

It prints its ports as JSON. Each line of the input is a state for the service `shop.Orders`, and its end stops the
process.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path

SERVICE = "shop.Orders"


def main(cert: str, key: str, path: str) -> None:
    # Only the child process imports grpcio, whose threads do not survive a fork.
    grpc = import_module("grpc")
    health, messages, services = (
        import_module(f"grpc_health.v1.{name}") for name in ("health", "health_pb2", "health_pb2_grpc")
    )
    servicer = health.HealthServicer()
    servicer.set(SERVICE, messages.HealthCheckResponse.SERVING)
    server = grpc.server(ThreadPoolExecutor(2), compression=grpc.Compression.Gzip)
    bare = grpc.server(ThreadPoolExecutor(1))
    services.add_HealthServicer_to_server(servicer, server)
    credentials = grpc.ssl_server_credentials([(Path(key).read_bytes(), Path(cert).read_bytes())])
    server.add_insecure_port(f"unix:{path}")
    ports = {
        "plain": server.add_insecure_port("127.0.0.1:0"),
        "secure": server.add_secure_port("127.0.0.1:0", credentials),
        "bare": bare.add_insecure_port("127.0.0.1:0"),
    }
    server.start()
    bare.start()
    print(json.dumps(ports), flush=True)
    for line in sys.stdin:
        servicer.set(SERVICE, getattr(messages.HealthCheckResponse, line.strip()))
    for each in (server, bare):
        each.stop(None).wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
