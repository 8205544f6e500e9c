"""Writes the defaults of Caddy and Traefik, and notes the defaults of ours that stay for all products.

Both use Go's HTTP library without its time limits. The readers for nginx and HAProxy write the defaults of their
products themselves. docs/reference/import-defaults.md has all values.
"""

from typing import Final

from balancer.config.labels.services import with_traefik_defaults
from balancer.migration.plan import Plan, Rule

LONGEST_PAUSE: Final = "24h"
"""The timeouts of a listener cannot be switched off. This is their largest value."""
STRICTER: Final = (
    "Some defaults stay stricter: 10 s for a request's head, 3.5 s to connect to a backend, and failing backends are "
    "ejected. Ambiguous requests, TRACE and unknown methods (`extra_methods`) are refused. Only `trusted_proxies` can "
    "send fields such as X-Forwarded-For. docs/reference/import-defaults.md lists all defaults."
)
OTHER_DEFAULTS: Final = {
    "nginx": "Other defaults differ from nginx: responses are not buffered, and keep the backend's Server field. "
    "Backends get WebSocket upgrades, fields with `_`, and the port in the client's Host, over reused connections. "
    "They are ejected after 5 failures, not 1. Quiet WebSockets stay for an hour. Logs are JSON on stdout. "
    "Paths without a location or `root` get 404, and no file of nginx's folder `html`.",
    "HAProxy": "Other defaults differ from HAProxy: clients can use HTTP/2 with TLS, and a request ends if its client "
    "leaves. Idle clients stay for 75 s, and quiet WebSockets for an hour. Conditions ignore the port and case of a "
    "host. Checks use HTTP/1.1 with Host. A failed connection is retried at another server. Logs are JSON on stdout.",
    "Caddy": "Other defaults differ from Caddy: there is no HTTP/3 without `http3: on` at a listener, idle clients "
    "stay for 75 s, and backends get requests in turn. A failed connection is retried.",
    "Traefik": "Other defaults differ from Traefik: backends get `//` in a path and `;` in a query unchanged, and no "
    "X-Forwarded-Server. Idle clients stay for 75 s. A failed connection is retried.",
}
_COMPRESSION: Final = (
    "`compress` also offers zstd and br, at fixed levels. By default it takes all usual types of text, from 1 KiB."
)
_MEDIA_TYPES: Final = (
    "`mime.types` is not read. Files get nginx's usual media types, and most text gets `charset=utf-8`. If you added "
    "or changed a type, set Content-Type in a route for these files."
)
_HASHING: Final = (
    "`consistent_hash` assigns values to other backends than the original did. If a backend is much busier than the "
    "others, some requests for its values go to a second one. For sessions in memory, write `sticky` instead."
)
_SNI_SETTINGS: Final = {"nginx": "proxy_ssl_server_name on", "HAProxy": "sni"}
_BODY_IDLE: Final = {"Caddy": LONGEST_PAUSE, "Traefik": "60s"}
_URI_BYTES: Final = "64KiB"  # the default of `head_bytes`, which includes the target


def write_defaults(plan: Plan, routes: list[Rule]) -> None:
    """Complete the listeners and the pools of `routes`. Values from the original stay."""
    if plan.listeners:
        plan.remark(STRICTER)
    if plan.listeners and plan.product in OTHER_DEFAULTS:
        plan.remark(OTHER_DEFAULTS[plan.product])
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
    used = {name for rule in routes for name in (rule.action.get("pool"), rule.settings.get("fallback"))}
    for pool in [pool for name, pool in plan.pools.items() if name in used]:
        pool.settings = with_traefik_defaults(pool.settings)
    if "containers" in plan.settings:
        plan.settings["containers"]["defaults"] = "traefik"


def _note_pools(plan: Plan) -> None:
    pools = [pool.settings for pool in plan.pools.values()]
    if any(each.get("strategy") == "consistent_hash" for each in pools):
        plan.remark(_HASHING)
    if plan.product in _SNI_SETTINGS and any("tls" in each for each in pools):
        plan.remark(
            f"Backends with TLS get a server name (SNI), even without `{_SNI_SETTINGS[plan.product]}`. "
            "If a backend chooses its site or certificate by it, check `tls.server_name` of the pool."
        )
