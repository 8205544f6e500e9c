"""Translates `rate_limit` of the module caddy-ratelimit.

Invariant: each zone is translated as a whole, or left out with a note.
"""

from functools import partial
from typing import Final

from msgspec.structs import replace

from balancer.config.checks.foreign_variables import with_decoded_parameters
from balancer.migration.caddy import matchers
from balancer.migration.caddy.blocks import Directive, note_fixed, with_values
from balancer.migration.matching import TOO_MANY_RULES, both, change_when
from balancer.migration.names import of_rate_limit
from balancer.migration.plan import Loss, Match, Plan, Rule
from balancer.migration.units import duration, seconds
from balancer.migration.variables import filled

_OF_ZONES: Final = frozenset(("key", "events", "window"))
_WINDOW_MAX: Final = 86400
_DIFFERENCES: Final = (
    "`rate_limit` counts a sliding window. Here an idle client can send up to twice the limit at first, unless you "
    "lower `burst`. Limits come before logins, and count the client that `trusted_proxies` report."
)


def limit_rates(each: Directive, match: Match, rules: list[Rule], plan: Plan, *, secure: bool) -> None:
    """Add the zones of `each` to `rules`, for the requests that meet `match`."""
    for line in each.block:
        if line.name != "zone":
            plan.omit(line.place, "only zones become `rate_limits`, and each balancer counts for itself")
        elif reason := _add_zone(line, match, rules, plan, secure=secure):
            plan.omit(line.place, f"{reason}; write it as `rate_limits`", Loss.BROKEN)


def _add_zone(zone: Directive, match: Match, rules: list[Rule], plan: Plan, *, secure: bool) -> str:
    """Returns the reason why the zone is left out, or ""."""
    options = {line.name: " ".join(line.args) for line in zone.block if line.name != "match"}
    events, window = filled(options.get("events", "")), seconds(filled(options.get("window", "")))
    key, unknown = with_values(options.get("key", ""))
    if unknown := unknown or sorted(options.keys() - _OF_ZONES):
        return f"{unknown[0]} has no counterpart"
    if not events.isdecimal() or not int(events) or not window or window > _WINDOW_MAX:
        return "it needs `events`, and a `window` of at most a day"
    conditions = [line for line in zone.block if line.name == "match"] or [replace(zone, args=[], block=[])]
    when, missing = matchers.named(conditions[0], secure=secure)
    if missing or conditions[1:]:
        return missing or "it has several `match`"
    if when is False:
        return ""
    limit = {"requests": f"{events}/{duration(window)}"}
    if key != "{client}":
        limit["by"] = f"key:{with_decoded_parameters(key)}"  # an empty text would have no limit, unlike in Caddy
    change = partial(_add_limit, of_rate_limit(limit, "".join(zone.args), plan))
    if not change_when(rules, both(match, when) if isinstance(when, Match) else match, change):
        return f"it {TOO_MANY_RULES}"
    note_fixed(options["events"], plan)
    note_fixed(options["window"], plan)
    plan.remark(_DIFFERENCES)
    return ""


def _add_limit(name: str, rule: Rule) -> None:
    rule.settings["rate_limits"] = list(dict.fromkeys([*rule.settings.get("rate_limits", ()), name]))
