"""The schema of backends that come from a Service of Kubernetes."""

import re
from typing import Annotated, Any, ClassVar

from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import FilePath, Text, integer_or_off, of
from balancer.config.schema.scalars import shown

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")  # RFC 1123


def _name(text: str) -> str:
    if not _LABEL.fullmatch(text):
        raise ValueError(f"{shown(text)} is not a name in Kubernetes; write up to 63 lower-case letters, digits and -")
    return text


def _service(text: str) -> str:
    if re.search("[./:]", text):
        raise ValueError(
            f"{shown(text)} is more than the name of a Service; write, for example, "
            "{service: shop, namespace: prod, port: http}"
        )
    return _name(text)


def _port(text: str) -> str | int:
    if not _name(text).isdecimal():
        return text
    if not 1 <= int(text) <= 65535:
        raise ValueError(f"{shown(text)} is not a port; write its name, or 1 to 65535")
    return int(text)


class KubernetesService(Base):
    """A Service of Kubernetes, whose pods are backends. A single value is `SERVICE` or `SERVICE:PORT`."""

    short: ClassVar[str] = "service"

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        service, has_port, port = text.partition(":")
        return {"service": service, "port": port} if has_port and "/" not in port else {"service": text}

    service: Annotated[str, of("name", _service)] = key(description="Name of the Service.", example="shop")
    port: Annotated[str | int, of("name or number", _port)] | None = key(
        None,
        description="Name of the Service's port, or the number at which the pods listen (`targetPort`). Unset: the "
        "only port of the Service.",
        example="http",
    )
    namespace: Annotated[str, of("name", _name)] | None = key(
        None,
        description="Namespace of the Service. Unset: that of the balancer's pod, or of the context in `kubeconfig`.",
    )
    kubeconfig: FilePath | None = key(
        None,
        description="File with the address of the API server, and a token or a client certificate. It is read for "
        "each request to the server, so `user` must be able to read it. Unset: the service account of the "
        "balancer's pod.",
    )
    context: Text | None = key(None, description="Context in `kubeconfig`. Unset: its `current-context`.")
    max_connections: Annotated[int | None, integer_or_off(1, 1_000_000)] = key(
        "off",
        description="`max_connections` of each pod, as for an entry of `backends`. off: its capacity is unknown.",
    )
