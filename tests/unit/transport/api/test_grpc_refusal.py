"""The answer to gRPC clients, read by another implementation of HTTP/2."""

import h2.config
import h2.connection
import h2.events
import pytest

from balancer.transport.api.grpc_refusal import FIRST_BYTES, GrpcRefusal

MESSAGE = "100 % of this API is JSON; use http://127.0.0.1:2379/v3/ " + "or `balancer cluster`" * 20


def answered(pieces: int) -> dict[int, dict[str, str]]:
    """Make two calls, and send their bytes in pieces of `pieces` bytes. Return the fields of the answers by stream."""
    client = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
    client.initiate_connection()
    client.ping(b"12345678")
    for stream in (1, 3):
        client.send_headers(stream, [(":method", "POST"), (":path", "/"), (":scheme", "http"), (":authority", "a")])
        client.send_data(stream, b"x" * 1000, end_stream=True)
    data, refusal = client.data_to_send(), GrpcRefusal(MESSAGE)
    received = b"".join(refusal.answer(data[at : at + pieces]) for at in range(0, len(data), pieces))
    events = client.receive_data(received)
    assert sum(isinstance(event, h2.events.PingAckReceived) for event in events) == 1
    assert sum(isinstance(event, h2.events.StreamEnded) for event in events) == 2
    return {event.stream_id: dict(event.headers) for event in events if isinstance(event, h2.events.ResponseReceived)}


@pytest.mark.parametrize("pieces", [1, 7, 100_000])
def test_each_grpc_call_gets_the_status_unimplemented(pieces: int) -> None:
    fields = {
        ":status": "200",
        "content-type": "application/grpc",
        "grpc-status": "12",
        "grpc-message": MESSAGE.replace("%", "%25"),
    }
    assert answered(pieces) == {1: fields, 3: fields}


@pytest.mark.parametrize("data", [FIRST_BYTES + b"GET /x", FIRST_BYTES + b"SM\r\n\r\n" + b"\xff" * 9])
def test_data_of_other_protocols_ends_the_connection(data: bytes) -> None:
    with pytest.raises(ConnectionError):
        GrpcRefusal("no").answer(data)
