"""Makes the rules of a cache, and the heads of messages for them, from short texts."""

from balancer.cache.rules.storing import CacheRules
from balancer.config.load import load
from balancer.config.model import ListenerLimits
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.response import parse_response_head

DATE = "Wed, 01 Jan 2020 00:00:00 GMT"
_FILE = """
listeners: {{web: {{bind: "127.0.0.1:80", {listener}}}}}
routes: [{{name: all, pool: web, cache: {cache}, {route}}}]
pools: {{web: {{backends: ["127.0.0.1:1"], {pool}}}}}
"""


def rules_of(cache: str = "on", *, route: str = "", listener: str = "", pool: str = "") -> CacheRules:
    """The other arguments are further keys of their sections, in YAML."""
    config = load(_FILE.format(cache=cache, route=route, listener=listener, pool=pool).encode(), "f", {}).config
    return CacheRules(config.listeners[0], config.routes[0], config.pools[0])


def request(*fields: str, target: str = "/a", method: str = "GET", host: str = "a.example") -> RequestHead:
    raw = "\r\n".join((f"{method} {target} HTTP/1.1", f"Host: {host}", *fields, "", ""))
    return parse_request_head(raw.encode(), ListenerLimits())


def response(*fields: str, status: int = 200) -> ResponseHead:
    return parse_response_head("\r\n".join((f"HTTP/1.1 {status} Text", *fields, "", "")).encode(), b"GET")
