"""One client ID at a provider: redeems codes (RFC 6749 section 4.1.3), and finds out why logins fail.

Invariant: a code is sent at most once, because a provider may revoke its tokens at a second use.
"""

import asyncio
import base64
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from balancer.clock import monotonic
from balancer.config.model import Oidc
from balancer.daemon.logins import findings
from balancer.daemon.logins.callback_probes import CallbackProbes
from balancer.daemon.logins.documents import ProviderError, Tokens, decoded, error_code, missing_claims, without_query
from balancer.daemon.logins.findings import Cause, Findings
from balancer.daemon.logins.known_provider import KnownProvider, is_outage
from balancer.daemon.logins.provider_http import SilenceError
from balancer.protocols.logins.claims import ROLE_CLAIMS
from balancer.protocols.logins.messages import LoginReport, RedeemCode, Redeemed
from balancer.transport.api.http_client import Response

IN_FLIGHT_MAX = 16  # each needs a descriptor and a TLS handshake; enough for about 100 logins per second
QUEUE_MAX = 256  # more would not get their turn in time
QUEUE_TIMEOUT = 5.0  # seconds
_REPORTED: Final = {
    "cookie": findings.COOKIE,
    "token": findings.TOKEN,
    "too_large": findings.TOO_LARGE,
    "unmarked": findings.UNMARKED,
    "unverified": findings.UNVERIFIED,
}
UNAVAILABLE: Final = Redeemed(error=findings.UNANSWERED.words, unavailable=True)


class OidcClient:
    """`logins` are all that use the client ID. A public client has no `secret`."""

    def __init__(self, provider: KnownProvider, logins: Sequence[Oidc], secret: bytes | None) -> None:
        self.settings = logins, secret
        self.findings = Findings(provider.settings.issuer, logins[0].client_id)
        self.callbacks = CallbackProbes(provider, logins[0], self.findings)
        self._provider = provider
        self._secret = secret
        self._methods = {login.client_auth_method for login in logins} - {"auto"}
        self._turns = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._queued = 0

    async def reported(self, report: LoginReport) -> None:
        if report.stage == "began":
            await self.callbacks.began(report.detail)
        elif report.stage == "succeeded":
            self.callbacks.accept(report.detail)
            self.findings.succeeded(monotonic())
            self._provider.login_succeeded()
        elif report.stage == "refused":
            self.findings.add(findings.REFUSED, error_code(report.detail), monotonic())
        else:
            self.findings.add(_REPORTED[report.stage], report.detail, monotonic())

    async def redeem(self, order: RedeemCode) -> Redeemed:
        url = self._provider.metadata.token_url
        # After other failures, a try costs no time, and the provider has just given a code to the user.
        if not url or isinstance(self._provider.failure, SilenceError):
            return UNAVAILABLE
        if not await self._take_turn():
            self.findings.add(findings.BUSY, "", monotonic())
            return Redeemed(error=findings.BUSY.words, unavailable=True)
        try:
            redeemed = await self._redeem(url, order)
        except ProviderError as error:
            if self._provider.failure is None:
                self.findings.add(findings.UNANSWERED, str(error), monotonic(), error.remedy)
            self._provider.fetch_soon()
            return UNAVAILABLE
        finally:
            self._turns.release()
        self.findings.end(findings.UNANSWERED)
        return redeemed

    async def _take_turn(self) -> bool:
        self._queued += 1
        try:
            async with asyncio.timeout(QUEUE_TIMEOUT):
                return self._queued <= QUEUE_MAX and await self._turns.acquire()
        except TimeoutError:
            return False
        finally:
            self._queued -= 1

    async def _redeem(self, url: str, order: RedeemCode) -> Redeemed:
        response = await self._request(url, *self._token_request(order))
        tokens = decoded(response.body, Tokens) or Tokens()
        if response.status != 200 or tokens.error:
            code = error_code(tokens.error or "")
            if code == "invalid_grant":  # any stranger can cause this
                return Redeemed(error=f"{findings.CODE.words} ({code})", is_wrong_code=True)
            is_secret = code.endswith("_client") or response.status == 401
            return self._refusal(findings.SECRET if is_secret else findings.CODE, code or f"status {response.status}")
        self.findings.end(findings.SECRET, findings.CODE)
        if not tokens.id_token:
            return self._refusal(findings.NO_TOKEN, "expected JSON with `id_token`")
        return await self._complete(tokens.id_token, tokens.access_token or "", order.claims)

    async def _complete(self, id_token: str, access_token: str, needed: Sequence[str]) -> Redeemed:
        """Add the sources of the claims that the ID token lacks."""
        missing = missing_claims(id_token, needed)
        roles = {name for name in missing if name.startswith(ROLE_CLAIMS)}
        redeemed = Redeemed(id_token, access_token=access_token if roles else "")
        url = self._provider.metadata.userinfo_url
        if not (url and access_token and missing):
            return redeemed
        response = await self._request(url, {"authorization": f"Bearer {access_token}"})
        if response.status in (401, 403) and missing <= {"email_verified"}:
            return redeemed  # with the scope of an API, Entra's access token does not open its userinfo
        if response.status != 200 or decoded(response.body, dict[str, object]) is None:
            return self._refusal(findings.USERINFO, f"status {response.status}, expected 200 with a JSON object")
        return replace(redeemed, userinfo=response.body)

    def _token_request(self, order: RedeemCode) -> tuple[dict[str, str], dict[str, str | bytes]]:
        """Return the header fields and the form, with the secret as in RFC 6749 section 2.3.1."""
        form: dict[str, str | bytes] = {"grant_type": "authorization_code", "code": order.code}
        form |= {"code_verifier": order.verifier, "redirect_uri": order.redirect_uri}
        if self._secret is None:
            return {}, form | {"client_id": order.client_id}
        if "client_secret_post" in self._methods or (
            not self._methods and self._provider.metadata.wants_secret_in_body
        ):
            return {}, form | {"client_id": order.client_id, "client_secret": self._secret}
        pair = f"{quote(order.client_id, safe='')}:{quote(self._secret, safe='')}"
        return {"authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}, form

    async def _request(self, url: str, fields: dict[str, str], form: dict[str, str | bytes] | None = None) -> Response:
        response = await self._provider.http.request(url, form=form, fields=fields)
        if is_outage(response):
            raise ProviderError(f"{without_query(url)} answers with the status {response.status}")
        return response

    def _refusal(self, cause: Cause, detail: str) -> Redeemed:
        self.findings.add(cause, detail, monotonic())
        return Redeemed(error=f"{cause.words} ({detail})")
