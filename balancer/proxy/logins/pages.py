"""What a browser gets during a login. After an error, only a click begins the next login, so nothing loops."""

from html import escape
from typing import TYPE_CHECKING, Final

from balancer.errors import COMPLETED, Outcome
from balancer.protocols.http1.client_view import ClientView

if TYPE_CHECKING:
    from balancer.proxy.exchange.base_exchange import BaseExchange
    from balancer.proxy.exchange.local_replies import LocalReply

# The URL of a callback has a code, which must not become the Referer of the next request.
_PRIVATE: Final = b"\r\nCache-Control: no-store\r\nReferrer-Policy: no-referrer"
_HTML: Final = b"\r\nContent-Type: text/html; charset=utf-8"
_PAGE: Final = """<!doctype html>
<html lang="en"><meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
<title>{0}</title><link rel="icon" href="data:,">
<body style="font: 1rem/1.5 system-ui; max-width: 36rem; margin: 4rem auto; padding: 0 1rem">
<h1>{0}</h1><p>{1}</p><p><a href="{3}">{2}</a></p><p><small>Request {4}</small></p>
"""


def own_url(view: ClientView, target: str) -> str:
    """Without the origin, a target such as //example.com would lead to another site."""
    return f"{view.scheme.decode()}://{view.authority.decode('latin-1')}{target}"


def redirect(exchange: "BaseExchange", url: str, cookies: bytes = b"") -> "LocalReply":
    return exchange.foreign_refusal(COMPLETED, 302, b"\r\nLocation: " + url.encode("latin-1") + _PRIVATE + cookies, b"")


def page(
    exchange: "BaseExchange", outcome: Outcome, title: str, text: str, *, link: tuple[str, str], lines: bytes = b""
) -> "LocalReply":
    """`link` is a label and a target."""
    values = exchange.values()
    texts = title, text, link[0], own_url(values.view, link[1]), values.request_id.decode("ascii")
    body = _PAGE.format(*map(escape, texts)).encode()
    return exchange.foreign_refusal(outcome, outcome.status or 200, _HTML + _PRIVATE + lines, body)


def failure(exchange: "BaseExchange", outcome: Outcome, cause: str, target: str = "/") -> "LocalReply":
    exchange.open_journal().note_login(cause)
    return page(exchange, outcome, "The login did not work", f"The cause: {cause}.", link=("Try again", target))
