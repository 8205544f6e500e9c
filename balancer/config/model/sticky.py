"""Sticky sessions, as plain structures."""

from hashlib import sha256
from typing import Literal

from balancer.config.model.base import Struct

SHARED_SECRET = "secret of sticky sessions"
"""The pseudo path of the shared secret for pools without a `secret_file`.

The secret needs a path, because workers look up the contents of files by path. This name cannot collide with a real
path, because all paths begin with a slash.
"""
CODE_LENGTH = 16  # in base64, of the code that names a backend
DEFAULT_COOKIES = "balancer-[0-9a-f]{6}"  # matches each result of `cookie_name`
SECRETS_MAX = 10  # further lines of a `secret_file` are ignored, because each line costs work


def secrets_in(content: bytes) -> list[bytes]:
    return [line.strip() for line in content.splitlines() if line.strip()][:SECRETS_MAX]


def cookie_name(pool: str) -> str:
    """Return the default name of a pool's cookie.

    It differs per pool, because pools of one site need separate cookies.
    """
    return f"balancer-{sha256(pool.encode('utf-8')).hexdigest()[:6]}"


class SessionPast(Struct, frozen=True):
    """What the clients of a backend may still send from before an edit, the oldest first.

    Each label has the Unix time until which it is reserved (see `config.session_labels`).
    """

    labels: tuple[tuple[str, float], ...] = ()
    cookies: tuple[str, ...] = ()


class Sticky(Struct, frozen=True, kw_only=True):
    """How a pool recognises a client, so that all of its requests go to the same backend.

    If `application_cookie` is set, only clients with this cookie of the application have a session. Times are in
    seconds. If `max_age` is None, browsers forget the cookie when they are closed.

    `retries_elsewhere`: the pool has a written `retry.when`, which then also applies to requests with a session.
    """

    by: Literal["cookie", "address", "header"] = "cookie"
    header: str | None = None
    cookie: str | None = None
    application_cookie: str | None = None
    path: str = "/"
    domain: str | None = None
    same_site: Literal["auto", "lax", "strict", "none", "off"] = "auto"
    max_age: float | None = None
    secret_file: str | None = None
    ends_after: float = 1800.0
    start_grace: float | None = None
    retries_elsewhere: bool = False

    @property
    def has_codes(self) -> bool:
        """Whether clients send a signed code that names their backend."""
        return self.by != "address"

    def cookie_of(self, pool: str) -> str:
        """Return the name of the balancer's cookie, or "" if there is none."""
        if self.by != "cookie":
            return ""
        return self.cookie or cookie_name(pool)

    def group_of(self, pool: str) -> str:
        """Pools with the same group share their sessions: they name the same cookie or header field."""
        if self.header is not None:
            return f"header {self.header.lower()}"
        return self.cookie or self.application_cookie or cookie_name(pool)
