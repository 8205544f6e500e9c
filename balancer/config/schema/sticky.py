"""The schema of sticky sessions."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import model_validator

from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import (
    FileOrSecret,
    HeaderName,
    Kind,
    choice,
    duration,
    duration_or_off,
    of,
)
from balancer.config.schema.scalars import is_on, shown
from balancer.config.schema.suggestions import did_you_mean

BY = ("cookie", "address", "header")
_OF_APPLICATION = ("application_cookie", "learn", "prefix", "rewrite")  # words for a cookie of the application
_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,100}", re.ASCII)  # RFC 6265 section 4.1.1
_PATH = re.compile(r"/[\x21-\x3a\x3c-\x7e]{0,200}")
_DOMAIN = re.compile(r"[A-Za-z0-9-]{1,63}(?:\.[A-Za-z0-9-]{1,63})+", re.ASCII)


def _by(text: str) -> str:
    if text.lower() in BY:
        return text.lower()
    if text.lower() in ("ip", "source", "source_ip", "client", "client_ip", "ip_hash", "src"):
        raise ValueError(f"{shown(text)} is not possible; write address")
    if text.lower().startswith(("mcp-", "x-")) and _TOKEN.fullmatch(text):
        raise ValueError(f"{shown(text)} is not possible; for sessions in a header field, write {{header: {text}}}")
    of_application = text.lower() in _OF_APPLICATION
    if of_application or (text.lower().endswith(("id", "session")) and _TOKEN.fullmatch(text)):
        name = "JSESSIONID" if of_application else text
        raise ValueError(
            f"{shown(text)} is not possible; for sessions of the application, write {{application_cookie: {name}}}"
        )
    raise ValueError(f"{shown(text)} is not possible; {did_you_mean(text, BY)}")


def _cookie(text: str) -> str:
    if _TOKEN.fullmatch(text):
        return text
    raise ValueError(f"{shown(text)} is not the name of a cookie; it has letters, digits, - and _ only")


def _path(text: str) -> str:
    if _PATH.fullmatch(text):
        return text
    raise ValueError(f"{shown(text)} is not the path of a cookie; write, for example, /shop")


def _domain(text: str) -> str:
    domain = text.removeprefix(".")
    if _DOMAIN.fullmatch(domain):
        return domain
    raise ValueError(f"{shown(text)} is not the domain of a cookie; write, for example, example.com")


CookieName = Annotated[str, Kind("cookie name", _cookie, {"type": "string"})]
CookieDomain = Annotated[str, of("domain", _domain)]


class Sticky(Base):
    """Sticky sessions: all requests of a client go to the same backend. A single value is the way to recognise the
    client.
    """

    short: ClassVar[str] = "by"

    by: Annotated[str, Kind(" or ".join(BY), _by, {"enum": list(BY)})] = key(
        "cookie",
        description="How clients are recognised: by the balancer's signed cookie, by their address, which ignores the "
        "other keys, or by `header`, which implies this value. cookie: clients share and change addresses.",
    )
    header: HeaderName | None = key(
        None,
        description="Response header in which backends name a session, and which clients send back. Clients get its "
        "value with a signed code of the backend in front, and no cookie. Unset: `by` decides.",
        example="Mcp-Session-Id",
    )
    application_cookie: CookieName | None = key(
        None,
        description="The application's session cookie. Only clients that have it then stay, at the backend that set "
        "it. Unset: all clients stay at one backend.",
        example="JSESSIONID",
    )
    cookie: CookieName | None = key(
        None,
        description="Name of the balancer's cookie. Pools that name the same cookie share the sessions at their "
        "common servers. Unset: `balancer-` and a code of the pool.",
    )
    path: Annotated[str, of("URL path", _path)] = key(
        "/", description="Path below which browsers send the cookie. /: they send it with all requests."
    )
    domain: CookieDomain | None = key(
        None,
        description="Domain whose hosts get the cookie, such as example.com for a.example.com and b.example.com. "
        "Unset: only the host that set it.",
    )
    same_site: Annotated[str, choice("auto", "lax", "strict", "none", "off")] = key(
        "auto",
        description="The attribute SameSite of the cookie, or off to leave it out. auto: none with https, so that a "
        "POST from another site keeps its session, and otherwise lax. A written none always adds Secure.",
    )
    max_age: Annotated[float | None, duration_or_off("1s", "8760h")] = key(
        "off",
        description="Time after which browsers forget the cookie. off: they forget it when they are closed.",
    )
    secret_file: FileOrSecret | None = key(
        None,
        description="File with the secret that signs the cookies. Balancers with the same secret accept each other's "
        "cookies. Further lines are earlier secrets, which are still accepted. Unset: the balancer makes a secret and "
        "saves it, and a cluster of balancers shares one.",
    )
    ends_after: Annotated[float, duration("1s", "720h")] = key(
        "30m",
        description="Time without a request after which a session has ended. Only `balancer drain --keep-sessions` "
        "needs it. 30m: the usual lifetime of sessions in applications.",
    )
    start_grace: Annotated[float, duration("1s", "10m")] | None = key(
        None,
        description="Time for which a backend keeps its sessions if all its health checks have timed out since the "
        "balancer started. Unset: 60s, or 5s if it was idle or frozen when the balancer stopped.",
    )

    @model_validator(mode="before")
    @classmethod
    def _imply_by(cls, value: Any) -> Any:
        return {"by": "header", **value} if isinstance(value, dict) and "header" in value else value

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        return {cls.short: "cookie" if is_on(text) else text}
