"""Decides whether the rules for gRPC apply to a request, as `Exchange` does, and describes them."""

from collections.abc import Iterator

from balancer.config import model
from balancer.diagnosis.explaining.case import Case
from balancer.protocols import grpc
from balancer.protocols.http1.message import RequestHead


def call_at(case: Case, route: model.Route | None, head: RequestHead) -> grpc.Call | None:
    """Return the call if the route has a pool with HTTP/2. Otherwise the request is like any other."""
    return grpc.call_of(head, 0.0) if _carries_calls(case, route) else None


def is_stream_at(case: Case, route: model.Route | None, head: RequestHead) -> bool:
    return _carries_calls(case, route) and (grpc.call_of(head, 0.0) is not None or grpc.is_connect_stream(head))


def _carries_calls(case: Case, route: model.Route | None) -> bool:
    names = () if route is None else route.answering_pools
    return any(pool.protocol == "http2" for pool in case.config.pools if pool.name in names)


def call_notes(listener: model.Listener, pool: model.Pool, head: RequestHead) -> Iterator[str]:
    """Yield the notes for a request with a content type of gRPC."""
    call = grpc.call_of(head.with_method(b"POST"), 0.0)
    if call is None:
        return
    if head.method != b"POST":
        yield "Only a POST counts as a gRPC call, which has other limits."
    elif pool.protocol == "http2":
        yield "This is a gRPC call. Errors of the balancer reach its client as grpc-status."
        if call.is_web:
            yield "The balancer translates gRPC-Web to gRPC, and the response back."
    elif not call.is_web:
        yield f"gRPC needs HTTP/2, but the backend does not get it. Add `protocol: http2` to the pool {pool.name}."
    if listener.http2 is None and not call.is_web:
        yield "Clients of gRPC need HTTP/2, which this listener does not accept. Add `http2: on` to it."
