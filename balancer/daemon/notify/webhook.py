"""Posts one message to the webhook, directly or by the outgoing proxy.

Invariant: no error contains a part of the URL. Redirects are not followed, because they could pass the message on.
"""

import asyncio
import os
import ssl
from base64 import b64encode
from functools import partial
from typing import Final
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

from balancer import __version__
from balancer.client.connect import Connector
from balancer.client.http import Connect, exchange_once
from balancer.client.tls import Tls
from balancer.clock import wall
from balancer.config.model import Notify
from balancer.daemon.notify.refusals import refusal
from balancer.daemon.notify.services import format_of, request_target
from balancer.daemon.outgoing_proxy import proxy_for
from balancer.daemon.secret_files import read_named
from balancer.errors import BalancerError
from balancer.protocols.http1.dates import retry_after_seconds
from balancer.transport.api.http_client import HttpClientError, request_head

TIMEOUT: Final = 10.0  # seconds
BODY_MAX: Final = 1 << 20  # bytes of the answer; some receivers echo the message


class WebhookError(BalancerError):
    """The receiver has not accepted the message. `retry_after` has the seconds of pause for which it asks."""

    def __init__(self, text: str, retry_after: float = 0.0) -> None:
        super().__init__(text)
        self.retry_after = retry_after


async def post(settings: Notify, body: bytes) -> None:
    """Raises WebhookError."""
    url = urlsplit(settings.url)
    try:
        async with asyncio.timeout(TIMEOUT):
            connect = await _connector(url, settings.ca)
            head = _head(url, request_target(settings), len(body))
            response = await exchange_once(connect, head + body, body_max=BODY_MAX)
    except TimeoutError:
        raise WebhookError(f"the webhook does not answer within {TIMEOUT:g} s") from None
    except (HttpClientError, ValueError) as error:
        raise WebhookError(f"the webhook cannot be reached: {_cause(error, url)}") from None
    secret = f"{settings.url} {_credentials(url)}"
    if text := refusal(response.status, response.body, format_of(settings), secret):
        raise WebhookError(text, retry_after_seconds(response.retry_after, wall()))


def _authority(url: SplitResult) -> str:
    return url.netloc.rpartition("@")[2]


async def _connector(url: SplitResult, ca: str | None) -> Connect:
    tls = Tls(ca=ca, read=read_named)
    if url.scheme == "https":
        context = await asyncio.to_thread(tls.context)  # loading the CAs is slow
        server = url.hostname or "", url.port or 443
        if (proxy := proxy_for(*server, os.environ)) is not None:
            return partial(proxy.connect, *server, context)
    return Connector(f"{url.scheme}://{_authority(url)}", tls).connect


def _credentials(url: SplitResult) -> str:
    if url.username is None:
        return ""
    return b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}")).decode()


def _head(url: SplitResult, target: str, length: int) -> bytes:
    headers = {"content-type": "application/json", "user-agent": f"balancer/{__version__}", "connection": "close"}
    if credentials := _credentials(url):
        headers["authorization"] = f"Basic {credentials}"
    return request_head("POST", target, _authority(url), headers.items(), length)


def _cause(error: Exception, url: SplitResult) -> str:
    text = str(error)
    if isinstance(error.__cause__, ssl.SSLCertVerificationError):
        text = text.partition(";")[0] + "; if a private CA has issued it, set `notify.ca`"
    return text.replace(f"'{url.hostname}'", "its host")
