"""The schema of changes to header fields."""

from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import HeaderName, HeaderValue


class HeaderEdits(Base):
    """Changes to headers, applied in the order remove, set, add, default."""

    set: dict[HeaderName, HeaderValue] = key(
        dict,
        description="Headers to set. They replace headers with the same name. They can contain values of the request, "
        "such as {client} (see docs/how-to/routing.md). Empty: none.",
    )
    add: dict[HeaderName, HeaderValue] = key(
        dict, description="Headers to add. Existing headers with the same name stay. Empty: none."
    )
    default: dict[HeaderName, HeaderValue] = key(
        dict, description="Headers to add only if the message has no header with the same name. Empty: none."
    )
    remove: list[HeaderName] = key(list, description="Headers to remove. Empty: none.")


class RouteHeaders(Base):
    """Changes of requests to backends and of responses to clients."""

    request: HeaderEdits = key(
        HeaderEdits,
        description="Changes of requests to backends. They also apply to the balancer's own headers, such as "
        "X-Forwarded-For, but not to its Via.",
    )
    response: HeaderEdits = key(
        HeaderEdits,
        description="Changes of responses to clients, including the balancer's own responses. For errors such as 404 "
        "and 502, headers that describe the content or allow it to be stored are left out.",
    )


class HostSettings(Base):
    """Settings for all requests for one host."""

    headers: RouteHeaders = key(
        RouteHeaders,
        description="Changes to headers, between those of the listener and of the route. They also apply to responses "
        "without a route.",
    )
