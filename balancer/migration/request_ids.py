"""Translates request ids that the original makes itself, such as `$request_id` of nginx.

Our `{request_id}` is the client's X-Request-Id, unless the listener has `request_id: replace`. Invariant: a client
cannot choose an id that it could not choose in the original.
"""

from typing import Final

from msgspec.structs import asdict

from balancer.migration.plan import Plan, Rule

_FIELD: Final = "x-request-id"
_ID: Final = "{request_id}"
_FORMAT: Final = (
    "Request ids have the balancer's format. They are unique, but not random, so do not use them as secrets."
)


def replace_request_ids(plan: Plan) -> None:
    """Let a listener make new ids if one of its routes sends an id of the original. The others pass the client's on."""
    replacing = [each for each in plan.listeners if any(_sends_new_id(rule, plan) for rule in each.rules)]
    for listener in replacing:
        listener.settings["request_id"] = "replace"
        plan.remark(_FORMAT)
    for listener in plan.listeners:
        replaces = "request_id" in listener.settings
        listener.rules = [_with_field(rule, replaces=replaces) for rule in listener.rules]


def _sends_new_id(rule: Rule, plan: Plan) -> bool:
    if any(name.lower() == _FIELD for each in rule.match.excluded for name in each.headers):
        return False  # the original makes an id only if the client has sent none, as we do
    pool = plan.pools.get(rule.action.get("pool") or rule.action.get("files", {}).get("php", ""))
    return _ID in repr((asdict(rule.headers), rule.action, pool and pool.settings.get("fastcgi")))


def _with_field(rule: Rule, *, replaces: bool) -> Rule:
    """Return `rule` with the change of X-Request-Id that it needs. Listeners can share rules, so it is copied."""
    edits = rule.headers
    named = [name for name in (*edits.request, *edits.request_add) if name.lower() == _FIELD]
    usual = [name for name in named if edits.request.get(name) == _ID]
    passes_on = replaces and not named and ("pool" in rule.action or "php" in rule.action.get("files", ()))
    if not usual and not passes_on:
        return rule
    rule = rule.copy(rule.match)
    rule.headers.request = {name: value for name, value in edits.request.items() if name not in usual}
    if passes_on:
        rule.headers.request["X-Request-Id"] = "{header.X-Request-Id}"
    return rule
