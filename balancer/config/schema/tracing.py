"""The schema of `tracing`: which requests are traced, and where the traces go."""

import re
from typing import Annotated, ClassVar

from balancer.config.schema import addresses
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Boolean, FileOrSecret, Name, of, share
from balancer.config.schema.scalars import shown

_EXAMPLE = "http://127.0.0.1:4318"
_URL = re.compile(r"(https?)://(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(:[0-9]{1,5})?(/[A-Za-z0-9._~%/:+-]*)?")
_OWN_FIELDS = frozenset(("host", "content-type", "content-length", "transfer-encoding", "connection", "accept"))


def _collector(text: str) -> str:
    """Check the URL of a collector. A URL without a path gets the usual path of OTLP/HTTP."""
    if "@" in text or "?" in text:  # the message must not repeat a secret
        raise ValueError("the URL must not have a user, a password or a query; write secrets in `headers`")
    found = _URL.fullmatch(text)
    if found is None:
        raise ValueError(f"{shown(text)} is not the URL of a collector for OTLP/HTTP; write it like {_EXAMPLE}")
    scheme, host, port, path = found.groups("")
    addresses.backend_address(host + (port or ":80"))
    return f"{scheme}://{host}{port}{'/v1/traces' if path in ('', '/') else path}"


def _field_name(text: str) -> str:
    if text.lower() in _OWN_FIELDS:
        raise ValueError(f"the balancer sets {shown(text)} itself; remove it")
    return addresses.header_name(text)


def _field_value(text: str) -> str:
    if not (text.isascii() and text.isprintable()):  # the message must not repeat a secret
        raise ValueError("this value can have only printable characters of ASCII")
    return text


class Tracing(Base):
    """OpenTelemetry traces of requests. A single value is the collector."""

    short: ClassVar[str] = "collector"

    collector: Annotated[str, of("URL", _collector)] = key(
        description="URL that receives the traces as OTLP/HTTP with JSON. A URL without a path gets /v1/traces.",
        example=_EXAMPLE,
    )
    sample: Annotated[float, share("0%", "100%")] = key(
        "1%", description="Share of the requests that are traced. 1%: this costs little, even with much traffic."
    )
    follow_clients: Boolean = key(
        False,
        description="Let the flag `sampled` in the traceparent of a request decide. `sample` then applies only to "
        "requests without a traceparent. false: otherwise any client can have all its requests traced.",
    )
    service_name: Name = key("balancer", description="Name of the service in the traces. balancer: this program.")
    headers: dict[Annotated[str, of("header name", _field_name)], Annotated[str, of("text", _field_value)]] = key(
        dict, description="Headers for the collector, such as Authorization. Empty: none."
    )
    ca: FileOrSecret | None = key(
        None, description="PEM file with the CAs to trust for https. Unset: those of the system."
    )
