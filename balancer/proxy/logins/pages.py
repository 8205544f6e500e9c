"""What a browser gets during a login. After an error, only a click begins the next login, so nothing loops."""

import re
from collections.abc import Mapping
from html import escape
from typing import TYPE_CHECKING, Final

from balancer.errors import COMPLETED, Outcome
from balancer.protocols.http1.client_view import PORTS, ClientView
from balancer.proxy.exchange.local_replies import passed_on

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply

# The URL of a callback has a code, which must not become the Referer of the next request.
_PRIVATE: Final = b"\r\nCache-Control: no-store\r\nReferrer-Policy: no-referrer"
_HTML: Final = b"\r\nContent-Type: text/html; charset=utf-8"
_PAGE: Final = """<!doctype html>
<html lang="en"><meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
<title>{0}</title><link rel="icon" href="data:,">
<body style="font: 1rem/1.5 system-ui; max-width: 36rem; margin: 4rem auto; padding: 0 1rem">
<h1>{0}</h1><p>{1}</p>{2}<p><small>Request {3}</small></p>
"""


def own_url(view: ClientView, target: str) -> str:
    """Without the origin, a target such as //example.com would lead to another site."""
    authority = re.sub(rb":\d*\Z", b"", view.authority)
    # A proxy behind the end of TLS often reports https with its own port 80.
    if view.port not in (PORTS[view.scheme], b"80"):
        authority += b":" + view.port
    return f"{view.scheme.decode()}://{authority.decode('latin-1')}{target}"


def redirect(exchange: Exchange, url: str, cookies: bytes = b"") -> LocalReply:
    return passed_on(exchange, COMPLETED, 302, b"\r\nLocation: " + url.encode("latin-1") + _PRIVATE + cookies, b"")


def page(
    exchange: Exchange,
    outcome: Outcome,
    title: str,
    text: str,
    *,
    links: Mapping[str, str],
    lines: bytes = b"",
    new_tab: bool = False,
) -> LocalReply:
    """`links` has the target of each label."""
    values = exchange.values()
    tab = ' target="_blank"' if new_tab else ""
    urls = {label: escape(own_url(values.view, target)) for label, target in links.items()}
    anchors = "".join(f'<p><a href="{url}"{tab}>{label}</a></p>' for label, url in urls.items())
    body = _PAGE.format(escape(title), escape(text), anchors, escape(values.request_id.decode("ascii"))).encode()
    return passed_on(exchange, outcome, outcome.status or 200, _HTML + _PRIVATE + lines, body)


def failure(exchange: Exchange, outcome: Outcome, cause: str, target: str = "/") -> LocalReply:
    exchange.open_journal().note_login(cause)
    return page(exchange, outcome, "The login did not work", f"The cause: {cause}.", links={"Try again": target})
