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
    "Some defaults stay stricter: a request's head must arrive within 10 s, unknown methods get 501 (`extra_methods`), "
    "and ambiguous requests get 400. docs/reference/import-defaults.md lists all defaults."
)
_BODY_IDLE: Final = {"Caddy": LONGEST_PAUSE, "Traefik": "60s"}
_URI_BYTES: Final = "64KiB"  # the default of `head_bytes`, which includes the target


def write_defaults(plan: Plan, routes: list[Rule]) -> None:
    """Complete the listeners and the pools of `routes`. Values from the original stay."""
    if plan.listeners:
        plan.remark(STRICTER)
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
