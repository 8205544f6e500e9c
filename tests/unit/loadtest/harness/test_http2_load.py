"""The handshakes of h2load, and its results as the load test reads them."""

import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from loadtest.harness.certificate import make_certificate
from loadtest.harness.http2_load import h2load_result, handshakes_argv, why_other_terms

PRINTED = """\
finished in 2.00s, 5000.50 req/s, 1.07MB/s
requests: 10001 total, 10641 started, 10001 done, 10001 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 10002 2xx, 0 3xx, 0 4xx, 0 5xx
traffic: 2.14MB (2243902) total, 1.30MB (1361222) headers (space savings 26.32%), 625.06KB (640064) data
"""


def test_a_response_that_is_incomplete_at_the_end_of_the_run_is_not_an_error() -> None:
    result = h2load_result(PRINTED)
    assert result is not None
    assert {name: count for name, count in result.items() if count} == {
        "requests": 10001,
        "microseconds": 2_000_000,
        "bytes": 640064,
    }


def test_refused_requests_are_errors() -> None:
    result = h2load_result(PRINTED.replace("0 5xx", "3 5xx"))
    assert result is not None
    assert result["status"] == 3


def test_a_client_without_connection_has_no_result() -> None:
    assert h2load_result("client could not connect to host\n") is None


def resumed_sessions(listener: socket.socket, context: ssl.SSLContext, clients: int) -> int:
    """Answer one request of each client."""
    resumed = 0
    for _ in range(clients):
        with context.wrap_socket(listener.accept()[0], server_side=True) as client:
            resumed += bool(client.session_reused)
            client.recv(65536)
            client.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    return resumed


@pytest.mark.ci
@pytest.mark.real_part("h2load", "openssl")
def test_the_load_of_handshakes_resumes_no_session_and_notices_other_terms(tmp_path: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*make_certificate(tmp_path))
    context.set_alpn_protocols(["http/1.1"])
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(60)
        resumed = pool.submit(resumed_sessions, listener, context, 10)
        argv = handshakes_argv(f"https://127.0.0.1:{listener.getsockname()[1]}/", 10, 100)
        printed = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=True).stdout
    assert resumed.result() == 0
    assert why_other_terms(printed) is None
    assert "AES_128" in str(why_other_terms(printed.replace("AES_128", "AES_256")))
