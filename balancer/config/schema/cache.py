"""The schema of the cache: its settings for a route, and the bounds of its store."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import GetJsonSchemaHandler, model_validator
from pydantic_core import CoreSchema

from balancer.config import model
from balancer.config.schema import fields
from balancer.config.schema.base import Base, OneOrMany, key, same
from balancer.config.schema.fields import Text, duration, duration_or_off, of
from balancer.config.schema.scalars import is_off, is_on, looks_off, shown

USUAL_STATUSES = (200, 203, 204, 301, 308)
"""The statuses to which the key `time` applies: successes and permanent redirects that caches may store by default."""
_COOKIE = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,100}")  # RFC 6265 section 4.1.1
_TIME = duration_or_off("1ms", "8760h")


def _status(text: str) -> int:
    if not re.fullmatch(r"[2-5][0-9]{2}", text):
        raise ValueError(f"{shown(text)} is not a status; write one status from 200 to 599, such as 404")
    if text in ("206", "304"):
        raise ValueError(f"{text} is never stored, because the cache makes it from a response with 200; remove it")
    return int(text)


def _cookie(text: str) -> str:
    if _COOKIE.fullmatch(text):
        return text
    raise ValueError(
        f"{shown(text)} is not the name of a cookie; write, for example, session, or wordpress_logged_in_*"
    )


Cookie = Annotated[str, of("cookie name", _cookie)]


class Cache(Base):
    """Answer from stored responses of the backends ([how](../how-to/cache.md)). A single value is `on`, `off` or
    `time`.
    """

    short: ClassVar[str] = "time"

    time: Annotated[float | None, _TIME] = key(
        "off",
        description="Time for which a response is fresh if it has no time in Cache-Control or Expires. It applies to "
        "the statuses 200, 203, 204, 301 and 308, and only to requests without cookies or credentials. off: only the "
        "application knows which pages are the same for all clients.",
    )
    times: dict[Annotated[int, of("status", _status)], Annotated[float | None, _TIME]] = key(
        dict,
        description="Like `time`, for single statuses, such as `404: 1m`. Empty: none.",
    )
    bypass: Annotated[list[Text], OneOrMany()] = key(
        list,
        description="Texts with values of the request, such as {query.preview}. If one of them is neither empty nor 0, "
        "the request does not use the cache, and its response is not stored. Empty: none.",
    )
    bypass_cookies: Annotated[list[Cookie], OneOrMany()] = key(
        list,
        description="Requests with one of these cookies bypass the cache; `*` matches any text. Empty: none.",
    )
    ignore_cookies: Annotated[list[Cookie], OneOrMany()] = key(
        list,
        description="Cookies that do not change responses, such as `_ga*`; `*` matches any text. A request with only "
        "such cookies counts as a request without cookies. Empty: each cookie but the sticky ones "
        "counts as a credential, so only responses with `public` or `s-maxage` are stored for it.",
    )
    stale_while_revalidate: Annotated[float | None, _TIME] = key(
        "off",
        description="Time after its expiry for which clients get a response at once, while the balancer fetches a new "
        "one. The directive stale-while-revalidate of a response replaces it. off: the application decides.",
    )
    stale_if_error: Annotated[float | None, _TIME] = key(
        "1h",
        description="Time after its expiry for which clients get a response if the backends fail. The directive "
        "stale-if-error of a response replaces it. 1h: an old page is better than an error.",
    )
    wait: Annotated[float, duration("1ms", "10m")] = key(
        "5s",
        description="Longest time for which a request waits for the response to an equal request. Then it gets a "
        "stale response, or is sent to a backend itself. 5s: most pages take less.",
    )
    key: Text = key(
        "{target}",
        description="Text with the values of the request that select a response. Scheme, host and path always count. "
        "With {path}, the query does not count. {target}: the path and the whole query.",
    )

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        if is_on(text):
            return {}
        if looks_off(text) or text[:1].isalpha():
            raise ValueError(f"{shown(text)} is not possible here; write on, off or a time such as 10m")
        return {"time": text}

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        made = super().__get_pydantic_json_schema__(schema, handler)
        handler.resolve_ref_schema(made)["anyOf"][0] = {"type": ["string", "boolean"]}
        return made


class CacheStore(Base):
    """The memory for the responses of all routes with `cache`. All workers share it."""

    size: Annotated[int, fields.size("1MiB", "1TiB")] = key(
        "256MiB",
        description="Memory for all stored responses. It is taken only when responses need it. 256MiB: enough for "
        "thousands of pages.",
    )
    max_response: Annotated[int, fields.size("1KiB", "1TiB")] | None = key(
        None,
        description="Larger responses are not stored. Unset: an eighth of `size`, so that one download cannot push "
        "out most pages.",
    )

    @model_validator(mode="before")
    @classmethod
    def _refuse_switch(cls, value: Any) -> Any:
        if isinstance(value, str) and (is_on(value) or is_off(value)):
            raise ValueError("each route switches its cache on or off; write this into a route")
        return value


def plain_cache(section: Cache | None) -> model.Cache | None:
    if section is None:
        return None
    times = dict.fromkeys(USUAL_STATUSES, section.time) | section.times
    return same(section, model.Cache, times={status: time for status, time in sorted(times.items()) if time})


def plain_store(section: CacheStore) -> model.CacheStore:
    return model.CacheStore(size=section.size, max_response=section.max_response or section.size // 8)
