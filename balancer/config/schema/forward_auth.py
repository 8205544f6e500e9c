"""The schema of logins by another service."""

import re
from typing import Annotated, Any, ClassVar

from balancer.config import model
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OneOrMany, key, same
from balancer.config.schema.fields import HeaderName, Reference, duration, of
from balancer.config.schema.headers import HeaderEdits
from balancer.config.schema.resilience import check_target
from balancer.config.schema.scalars import is_off, shown

_url = re.compile(r"(?:(?:https?|\{scheme\})://|/(?!/))[!-~]+|\{location\}|/", re.IGNORECASE).fullmatch


def _copied(text: str) -> str:
    """Check an item of `copy_headers`: `NAME` or `FROM>TO`. Caddy uses the second form, too."""
    if len(words := re.split(r"[ ,]+", text.strip(" ,"))) > 1 and ">" not in text:
        raise ValueError(f"{shown(text)} has several names; write a list: [{', '.join(words)}]")
    names = [addresses.header_name(name.strip(" ")) for name in text.split(">")]
    if any("*" in name for name in names):
        raise ValueError(f"{shown(text)} means several fields; list each of them, such as Remote-User")
    if len(names) > 2:
        raise ValueError(f"{shown(text)} has several >; write FROM>TO, such as X-Auth-Request-User>X-User")
    return ">".join(names)


def _sign_in(text: str) -> str:
    if _url(text) is None:
        raise ValueError(
            f"{shown(text)} is not a path or URL; write one such as {shown('/oauth2/sign_in?rd={target}')}"
        )
    return text


class ForwardAuth(Base):
    """Let another service decide about each request. A single value is its pool."""

    short: ClassVar[str] = "pool"

    pool: Reference | None = key(None, description="Pool of the service. Unset: none.")
    path: Annotated[str, of("path", check_target)] = key(
        "/",
        description="Path that the service gets, with a query if needed. /: services differ; Authelia has "
        "/api/authz/forward-auth.",
    )
    copy_headers: Annotated[list[Annotated[str, of("header name", _copied)]], OneOrMany()] = key(
        list,
        description="Headers of the service's response that backends get, such as Remote-User. FROM>TO renames a "
        "header. Clients cannot send these headers to backends. Empty: none.",
    )
    user: HeaderName | None = key(
        None,
        description="Header of the service's response with the name of the user, for the value {user}. Unset: the "
        "first one in `copy_headers`.",
    )
    sign_in: Annotated[str, of("path or URL", _sign_in)] | None = key(
        None,
        description="Where to redirect clients for which the service answers 401. {url} is the requested URL, and "
        "other values of the request are possible behind the question mark. {location} alone is the Location of the "
        "answer. Unset: clients get the answer of the service.",
    )
    headers: HeaderEdits = key(HeaderEdits, description="Changes to the headers that the service gets. Empty: none.")
    timeout: Annotated[float, duration("1ms", "10m")] = key(
        "10s",
        description="Time for the answer of the service, including waiting and retries. Then clients get 504. 10s: "
        "such services usually answer within milliseconds.",
    )

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        return {} if is_off(text) else {cls.short: text}


Services = Annotated[list[ForwardAuth], OneOrMany()]


def plain_services(services: list[ForwardAuth]) -> model.ForwardAuth | None:
    if not services:
        return None
    later = tuple(same(service, model.ForwardAuth, later=()) for service in services[1:])
    return same(services[0], model.ForwardAuth, later=later)
