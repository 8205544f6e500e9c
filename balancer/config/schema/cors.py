"""The schema of CORS: which pages of other origins may read responses."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import GetJsonSchemaHandler, model_validator
from pydantic_core import CoreSchema

from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import Boolean, HeaderName, duration_or_off, of
from balancer.config.schema.scalars import is_off, is_on, shown

_SCHEME = re.compile(r"([a-z][a-z0-9+.-]*)://", re.IGNORECASE)
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}


def _origin(text: str) -> str:
    """Return an origin as browsers send it, or `*`, or a wildcard such as `*.example.com`."""
    if text == "*":
        return text
    if is_on(text):
        raise ValueError(f'{shown(text)} names no origin; write https://app.example, or "*" for all origins')
    if text.lower() == "null":
        raise ValueError(
            "every page can send the origin null, from a frame without rights; name the real origin, or write "
            '"*" to allow all pages'
        )
    scheme = _SCHEME.match(text)
    rest = text[scheme.end() :] if scheme is not None else text
    host = re.split(r"[/?#]", rest, maxsplit=1)[0]
    start = "https://" if scheme is None and not rest.startswith("*.") else scheme[0].lower() if scheme else ""
    if host != rest:
        raise ValueError(f"{shown(text)} has a path, and an origin has none; write {start}{host}")
    if host == "*":
        raise ValueError(f'{shown(text)} would be every host; write "*" for all origins, or {start}*.example.com')
    if scheme is None and start:
        other = f" or http://{host}" if host else ""
        raise ValueError(f"{shown(text)} has no scheme; write {start}{host}{other}")
    star = "*." if host.startswith("*.") else ""
    authority = addresses.authority(host.removeprefix(star))
    return start + star + authority.removesuffix(_DEFAULT_PORTS.get(start.removesuffix("://"), " "))


def _method(text: str) -> str:
    return text if text == "*" else addresses.method(text)


class Cors(Base):
    """Allow pages of other origins to send requests and read the responses (CORS). A single value or a list means the
    origins, and off means that there are none.
    """

    short: ClassVar[str] = "origins"

    origins: Annotated[list[Annotated[str, of("origin", _origin)]], OneOrMany()] = key(
        description='Origins whose pages are allowed, such as https://app.example. "*" means all pages, '
        "https://*.example.com all hosts below example.com, and *.example.com the same for http and https.",
        example="https://app.example",
    )
    methods: Annotated[list[Annotated[str, of("method or *", _method)]], OneOrMany()] = key(
        list, description="Methods that pages may use. Empty: all."
    )
    headers: Annotated[list[HeaderName], OneOrMany()] = key(
        list,
        description="Request headers that pages may set. Content-Type also allows the headers of gRPC-Web. Empty: all.",
    )
    expose: Annotated[list[HeaderName], OneOrMany()] = key(
        list,
        description="Response headers that pages may read. Empty: only those that browsers always allow, such as "
        "Content-Type. The status of a gRPC-Web call is always exposed.",
    )
    credentials: Boolean = key(
        False,
        description="Whether pages may send cookies and other credentials, and read the responses. false: a foreign "
        "page could act as the user.",
    )
    max_age: Annotated[float | None, duration_or_off("1s", "24h")] = key(
        "10m",
        description="Time for which browsers remember the answer to a preflight request. off: they ask each time. "
        "10m: a changed setting soon applies.",
    )

    @model_validator(mode="before")
    @classmethod
    def _expand_list(cls, value: Any) -> Any:
        return {cls.short: value} if isinstance(value, list) else value

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        return {cls.short: [] if is_off(text) else text}

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        made = super().__get_pydantic_json_schema__(schema, handler)
        forms = handler.resolve_ref_schema(made)["anyOf"]
        forms += [{"type": "array", "items": {"type": "string"}}, {"enum": ["off", False]}]
        return made
