"""Writes the defaults of Caddy and Traefik, and notes the defaults of ours that stay for all products.

Both use Go's HTTP library without its time limits. The readers for nginx and HAProxy write the defaults of their
products themselves. docs/reference/import-defaults.md has all values.
"""

from typing import Final

from balancer.config.labels.services import with_traefik_defaults
from balancer.migration.plan import ACCESS, Plan, Rule
from balancer.migration.shares import pools_of

LONGEST_PAUSE: Final = "24h"
"""The timeouts of a listener cannot be switched off. This is their largest value."""
STRICTER: Final = "Some defaults stay stricter."
OTHER_DEFAULTS: Final = "Other defaults differ from"
# Each sentence has the fact that the result needs for it to be true (see `_facts`), or "".
_STRICTER: Final = (
    ("head", "Clients have 10 s for a request's head."),
    ("connect", "Backends have 3.5 s to accept a connection."),
    ("ejection", "Failing backends are ejected."),
    ("", "Ambiguous requests are normalised or refused; TRACE is refused."),
    ("guards", "Access rules cover their paths in any letter case, and with or without a last slash."),
    ("pools", "Only `trusted_proxies` can send fields such as X-Forwarded-For."),
    ("", "docs/reference/import-defaults.md lists all defaults."),
)
_IDLE: Final = ("idle", "Idle clients stay for 75 s.")
_TUNNELS: Final = ("tunnels", "Quiet WebSockets stay for an hour.")
_RETRY: Final = ("retry", "A failed connection is retried.")
_UPGRADES: Final = ("pools", "An Upgrade other than WebSocket needs a line at its route, such as `upgrades: [DERP]`.")
_LOGS: Final = ("logs", "Logs are JSON on stdout.")
_OTHER_DEFAULTS: Final = {
    "nginx": (
        ("server", "Responses keep the backend's Server field."),
        ("pools", "Backends get WebSocket upgrades and fields with `_`, over reused connections."),
        ("host", "They get the port in the client's Host."),
        ("failures", "They are ejected after 5 failures, not 1."),
        _TUNNELS,
        _UPGRADES,
        _LOGS,
        ("", "Paths without a location or `root` get 404, and no file of nginx's folder `html`."),
    ),
    "HAProxy": (
        ("http2", "Clients can use HTTP/2 with TLS."),
        ("", "A request ends if its client leaves."),
        _IDLE,
        _TUNNELS,
        _UPGRADES,
        ("", "Conditions ignore the port and case of a host."),
        ("checks", "Checks by HTTP use HTTP/1.1 with Host."),
        ("retry", "A failed connection is retried at another server."),
        _LOGS,
    ),
    "Caddy": (
        ("http3", "There is no HTTP/3 without `http3: on` at a listener."),
        _IDLE,
        ("turns", "Backends get requests in turn."),
        _RETRY,
        _UPGRADES,
    ),
    "Traefik": (
        ("pools", "Backends get `//` in a path and `;` in a query unchanged, and no X-Forwarded-Server."),
        _IDLE,
        _RETRY,
        _UPGRADES,
    ),
}
_COMPRESSION: Final = (
    "`compress` also offers zstd and br, at fixed levels. By default it takes all usual types of text, from 1 KiB."
)
_MEDIA_TYPES: Final = (
    "`mime.types` is not read. Files get nginx's usual media types, and most text gets `charset=utf-8`. If you added "
    "or changed a type, set Content-Type in a route for these files."
)
_HASHING: Final = "`consistent_hash` assigns values to other backends than the original did."
_SNI_SETTINGS: Final = {"nginx": "proxy_ssl_server_name on", "HAProxy": "sni"}
_BODY_IDLE: Final = {"Caddy": LONGEST_PAUSE, "Traefik": "60s"}
_URI_BYTES: Final = "64KiB"  # the default of `head_bytes`, which includes the target


def write_defaults(plan: Plan, routes: list[Rule]) -> None:
    """Complete the listeners and the pools of `routes`. Values from the original stay."""
    if plan.listeners:
        _note_defaults(plan, routes)
    compresses = any("compress" in each.settings for group in (plan.listeners, routes) for each in group)
    if compresses and plan.product in ("nginx", "HAProxy"):
        plan.remark(_COMPRESSION)
    if plan.product == "nginx" and any("files" in rule.action for rule in routes):
        plan.remark("A folder without an index counts as a missing file. One with an index is redirected to its slash.")
        plan.remark(_MEDIA_TYPES)
    _note_pools(plan)
    if plan.product not in _BODY_IDLE:
        return
    for settings in [
        listener.settings for listener in plan.listeners if listener.rules or "containers" in plan.settings
    ]:
        pauses = {"body_idle": _BODY_IDLE[plan.product], "send": LONGEST_PAUSE}
        settings["timeouts"] = pauses | settings.get("timeouts", {})
        limits = settings.get("limits", {})
        settings["limits"] = {"uri_bytes": limits.get("head_bytes", _URI_BYTES), **limits}
    used = {name for rule in routes for name in (*pools_of(rule), rule.settings.get("fallback"))}
    for pool in [pool for name, pool in plan.pools.items() if name in used]:
        pool.settings = with_traefik_defaults(pool.settings)
    if "containers" in plan.settings:
        plan.settings["containers"]["defaults"] = "traefik"


def _note_defaults(plan: Plan, routes: list[Rule]) -> None:
    facts = _facts(plan, routes)
    others = _OTHER_DEFAULTS.get(plan.product, ())
    for heading, sentences in ((STRICTER, _STRICTER), (f"{OTHER_DEFAULTS} {plan.product}.", others)):
        if true := [sentence for fact, sentence in sentences if not fact or facts[fact]]:
            plan.remark(" ".join([heading, *true]))


def _facts(plan: Plan, routes: list[Rule]) -> dict[str, bool]:
    """Return which of our defaults apply to the whole result."""
    pools = [pool.settings for pool in plan.pools.values()]
    parts = [*(each.settings for each in plan.listeners), *(rule.settings for rule in routes), *pools]
    keys = {key for part in parts for key in part}
    timeouts = {key for part in parts for key in part.get("timeouts", ())}
    edits = [each.settings.get("headers", {}).get("response", {}) for each in plan.listeners]
    edits += [rule.headers.response for rule in routes]
    statuses = [rule.action.get("respond", {}).get("status", 200) for rule in routes]
    has_pools = bool(pools) or "containers" in plan.settings
    has_tls = any(each.secure for each in plan.listeners)
    return {
        "pools": has_pools,
        "guards": bool(keys & {*ACCESS, "rate_limits"}) or any(status >= 400 for status in statuses),
        "head": "head" not in timeouts,
        "idle": "keepalive_idle" not in timeouts,
        "connect": has_pools and "connect" not in timeouts,
        "ejection": has_pools and all(pool.get("outlier_detection") != "off" for pool in pools),
        "failures": has_pools and "outlier_detection" not in keys,
        "retry": has_pools and all(pool.get("retry") != "off" for pool in pools),
        "tunnels": has_pools and "tunnel_idle" not in keys,
        "turns": has_pools and not keys & {"strategy", "sticky"},
        "host": any(pool.get("host", "keep") == "keep" for pool in pools),
        "server": has_pools and all(name.lower() != "server" for fields in edits for name in fields),
        "checks": "health_check" in keys,
        "logs": "access_log" not in keys and "access" not in plan.settings.get("log", {}),
        "http2": has_tls and "http2" not in keys,
        "http3": has_tls and "http3" not in keys,
    }


def _note_pools(plan: Plan) -> None:
    pools = [pool.settings for pool in plan.pools.values()]
    if any(each.get("strategy") == "consistent_hash" for each in pools):
        plan.warn(_HASHING)
    if plan.product in _SNI_SETTINGS and any("tls" in each for each in pools):
        plan.remark(
            f"Backends with TLS get a server name (SNI), even without `{_SNI_SETTINGS[plan.product]}`. "
            "If a backend chooses its site or certificate by it, check `tls.server_name` of the pool."
        )
