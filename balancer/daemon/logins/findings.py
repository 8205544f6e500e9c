"""The problems that failed logins have shown, at most one for each cause.

Strangers can provoke some failures, such as a callback without its cookie. These are doubtful: they count only if they
repeat while no login succeeds.
"""

import math
from typing import Final, NamedTuple

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Kind, Problem
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

LASTS: Final = 120.0  # seconds from the last evidence to the end of a problem
TRUSTED_FOR: Final = 600.0  # seconds for which a successful login outweighs doubtful failures
DOUBTFUL_MIN: Final = 3  # one is usual, for example from a bookmark of the provider's page
TEXT_MAX: Final = 600  # characters; parts of a text come from providers and clients


class Cause(NamedTuple):
    kind: Kind
    words: str
    remedy: str = ""
    lasts: float = LASTS
    is_doubtful: bool = False


CLOCK: Final = Cause(kinds.CLOCK_DIFFERS, "its clock differs from that of this machine")
KEYS: Final = Cause(
    kinds.PROVIDER_UNUSABLE,
    "its keys cannot be used",
    "Give the provider a key of ECDSA, EdDSA, or RSA with at least 2048 bits.",
    lasts=math.inf,  # until the keys change
)
SECRET: Final = Cause(kinds.CLIENT_SECRET_REFUSED, "the provider refuses the client ID or secret", lasts=3600.0)
CALLBACK: Final = Cause(kinds.CALLBACK_REFUSED, "the provider refuses the callback or the client ID")
UNANSWERED: Final = Cause(kinds.PROVIDER_UNUSABLE, "the provider is unavailable")
BUSY: Final = Cause(
    kinds.LOGINS_FAIL,
    "too many logins wait for the provider",
    "Check whether the provider is slow, or a client floods the callback.",
)
CODE: Final = Cause(kinds.LOGINS_FAIL, "the provider refuses the code", is_doubtful=True)
NO_TOKEN: Final = Cause(kinds.LOGINS_FAIL, "the provider sends no ID token", "Allow the scope `openid` for the client.")
USERINFO: Final = Cause(
    kinds.LOGINS_FAIL,
    "the provider's userinfo cannot be read",
    "Let the provider send userinfo as plain JSON, or put all needed claims into the ID token.",
)
TOKEN: Final = Cause(kinds.LOGINS_FAIL, "the provider's answer is refused")
REFUSED: Final = Cause(
    kinds.LOGINS_FAIL,
    "browsers return from the provider with an error",
    "At the provider, allow the code flow and all `scopes` for the client.",
    is_doubtful=True,
)
COOKIE: Final = Cause(
    kinds.LOGINS_FAIL,
    "browsers return from the provider without a valid cookie",
    "Give all balancers of the site the same `secret_file`. Check `cookie_domain`, and that no proxy removes cookies.",
    is_doubtful=True,
)
TOO_LARGE: Final = Cause(
    kinds.LOGINS_FAIL,
    "a session does not fit into a cookie",
    "Remove long claims, such as all groups, from `headers` and from templates.",
)
UNMARKED: Final = Cause(kinds.EMAILS_IGNORED, "the provider sends no claim `email_verified`", lasts=3600.0)
UNVERIFIED: Final = Cause(
    kinds.EMAILS_IGNORED,
    "the claim `email_verified` is false",
    "Let the provider verify addresses. If users cannot choose theirs, write `unverified_emails: true`.",
    is_doubtful=True,
)


class _Finding(NamedTuple):
    text: str
    remedy: str
    until: float
    lacking: int  # the repetitions that are still needed


class Findings:
    """The findings about a provider, or about one of its clients. Times are monotonic."""

    def __init__(self, issuer: str, client_id: str = "") -> None:
        self._issuer, self._client_id = issuer, client_id
        self._found: dict[Cause, _Finding] = {}
        self._trusted_until = -math.inf

    def add(self, cause: Cause, detail: str, now: float, remedy: str = "") -> None:
        if cause.is_doubtful and now < self._trusted_until:
            return
        before = self._found.get(cause)
        lacking = before.lacking if before and now < before.until else DOUBTFUL_MIN if cause.is_doubtful else 1
        text = f"{cause.words}: {detail}" if detail else cause.words
        text = "".join(each if each.isprintable() else "?" for each in text[:TEXT_MAX])
        self._found[cause] = _Finding(text, remedy or cause.remedy, now + cause.lasts, max(lacking - 1, 0))
        if lacking == 1:
            log.warning(events.LOGIN_PROBLEM_FOUND, issuer=self._issuer, client_id=self._client_id, problem=text)

    def end(self, *causes: Cause) -> None:
        for cause in causes:
            self._found.pop(cause, None)

    def succeeded(self, now: float) -> None:
        """End all findings but those that can belong to another user or site."""
        self._trusted_until = now + TRUSTED_FOR
        self.end(*self._found.keys() - {TOO_LARGE, CALLBACK, UNMARKED})

    def problems(self, now: float) -> list[Problem]:
        """Doubtful findings are left out beside certain ones, whose effects they usually are."""
        current = {cause: each for cause, each in self._found.items() if now < each.until and not each.lacking}
        shown = {cause: each for cause, each in current.items() if not cause.is_doubtful} or current
        return [
            cause.kind.problem(f"{self._subject(cause)}: {one.text}", remedy=one.remedy) for cause, one in shown.items()
        ]

    def _subject(self, cause: Cause) -> str:
        if not self._client_id:
            return f"the provider {self._issuer}"
        effect = "lose their email addresses" if cause.kind is kinds.EMAILS_IGNORED else "fail"
        return f"logins of the client {self._client_id} at {self._issuer} {effect}"
