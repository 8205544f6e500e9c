"""Finds callbacks that are not registered at the provider, by beginning a login as a browser does.

A provider must not redirect to such a callback (RFC 6749 section 4.1.2.1), so no worker ever sees the failure.

Clients choose the host of a callback. So once the provider accepts one callback, others are probed only for hosts
that a route names, and that have no accepted callback.
"""

import asyncio
import math
import secrets
from collections.abc import Collection
from typing import Final
from urllib.parse import urlencode, urlsplit

from balancer.clock import monotonic
from balancer.config.model import Oidc
from balancer.daemon.logins.documents import ProviderError, is_safe_url
from balancer.daemon.logins.findings import CALLBACK, LASTS, Findings
from balancer.daemon.logins.known_provider import KnownProvider
from balancer.transport.api.http_client import Response

PROBE_GAP = 5.0  # seconds between two probes for one client ID
ACCEPTED_FOR: Final = 60.0  # seconds for which an accepted callback needs no probe
ACCEPTED_MAX: Final = 1000  # a provider may accept any host of a domain


class CallbackProbes:
    def __init__(self, provider: KnownProvider, login: Oidc, findings: Findings) -> None:
        self.named_hosts: Collection[str] = ()
        self._provider = provider
        self._login = login
        self._findings = findings
        self._accepted: dict[str, float] = {}  # the time for each URL, oldest first
        self._next = ""
        self._refused = ""  # probed again and again, so that its problem ends soon after the repair
        self._refused_at = 0.0
        self._is_probing = False

    def accept(self, url: str) -> None:
        if not is_safe_url(url):
            return
        self._accepted.pop(url, None)
        self._accepted[url] = monotonic()
        if len(self._accepted) > ACCEPTED_MAX:
            del self._accepted[next(iter(self._accepted))]
        if not self._is_suspect(self._refused):
            self._refused = ""
            self._findings.end(CALLBACK)

    def _is_suspect(self, url: str) -> bool:
        if not is_safe_url(url):
            return False
        if url in self._accepted or not self._accepted:
            return monotonic() > self._accepted.get(url, -math.inf) + ACCEPTED_FOR
        host = urlsplit(url).hostname
        return host in self.named_hosts and all(urlsplit(each).hostname != host for each in self._accepted)

    async def began(self, url: str) -> None:
        """Probe until nothing is left to probe, unless an earlier call does that."""
        if self._is_suspect(url):
            self._next = url
        if self._is_probing:
            return
        self._is_probing = True
        try:
            while self._next or (self._refused and monotonic() < self._refused_at + LASTS):
                new, self._next = self._next, ""
                if await self._probe(new or self._refused) and self._is_suspect(new):
                    self._refused, self._refused_at = new, monotonic()
                    self._findings.add(CALLBACK, f"it shows an error page for the redirect URI {new}", monotonic())
                await asyncio.sleep(PROBE_GAP)
        finally:
            self._is_probing = False

    async def _probe(self, callback: str) -> bool:
        """Returns whether the provider refuses the callback."""
        url = self._provider.metadata.login_url
        if not url or self._provider.failure is not None:
            return False
        query = {name: secrets.token_urlsafe(32) for name in ("state", "nonce", "code_challenge")}
        query |= {"response_type": "code", "code_challenge_method": "S256", "scope": " ".join(self._login.scopes)}
        query |= {"client_id": self._login.client_id, "redirect_uri": callback}
        url += ("&" if "?" in url else "?") + urlencode(self._login.parameters | query)
        try:
            response = await self._provider.http.request(url, fields={"accept": "text/html"})
        except ProviderError:
            self._provider.fetch_soon()  # which reports an outage; only browsers need to reach the login page
            return False
        if _is_error_page(response):
            return True
        if response.status < 400:
            self.accept(callback)
        return False


def _is_error_page(response: Response) -> bool:
    """A 403 alone is none, because it can come from a firewall against bots."""
    return (
        response.status in (400, 401)
        or b"/signin/oauth/error?" in response.location  # Google
        or (response.status >= 400 and b"Callback URL mismatch" in response.body)  # Auth0
    )
