"""Checks of listeners with HTTP/3. A protection that HTTP/3 cannot keep is an error, and not a warning."""

from collections.abc import Iterator

from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.errors import Problem


def check_http3(file: File, source: Source) -> Iterator[Problem]:
    for name, listener in file.listeners.items():
        if listener.http3 is None or not listener.is_http:
            continue
        place: Path = ("listeners", name)
        for text in _obstacles(listener, place, source):
            yield source.problem((*place, "http3"), text)
        if listener.tls is not None and listener.tls.passthrough:
            text = "the names in tls.passthrough get no HTTP/3, so their backends should not announce it"
            yield source.problem((*place, "http3"), text, warning=True)


def _obstacles(listener: Listener, place: Path, source: Source) -> Iterator[str]:
    if listener.tls is None and not source.damaged((*place, "tls")):
        yield "HTTP/3 is always encrypted; add `tls`, or move this key to the listener for HTTPS"
    if listener.tls is not None and listener.tls.client_ca is not None:
        yield "clients of HTTP/3 cannot be asked for the certificates of tls.client_ca; remove this key"
    if listener.proxy_protocol:
        yield "HTTP/3 has no PROXY protocol, so the addresses of its clients would be unknown; remove this key"
    if listener.bind and all(form.path is not None for form in listener.bind):
        yield "HTTP/3 uses UDP, and not Unix sockets; add an address such as 0.0.0.0:443 to `bind`, or remove this key"
