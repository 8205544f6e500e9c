"""Translates rules of HAProxy that end a request: redirects, answers and refusals (HAProxy manual, section 4.4)."""

import re
from collections.abc import Callable
from typing import Final

from balancer.migration.haproxy.options import Options, number
from balancer.migration.haproxy.statements import Statement
from balancer.migration.haproxy.values import VALUE, converted
from balancer.migration.plan import Loss, Match, Plan, Rule
from balancer.migration.words import use

_STATUSES: Final = {"return": 200, "tarpit": 500}
_CLOSES: Final = "`reject` and `silent-drop` end a connection without an answer. Here clients get 403."


def redirect(rule: Statement, match: Match, plan: Plan, with_variables: Callable[[str], str], port: int) -> Rule:
    """`port` is that of the listener. Unless it is a usual one, the Host field has it, and the redirect keeps it."""
    options = Options(rule.words)
    status = options.parsed("code", number) or 302
    kind = next((name for name, _ in reversed(options.pairs) if name in ("location", "prefix", "scheme")), "")
    target = with_variables(options.take(kind))
    made, unknown = converted(target, plan)
    host = "{host}" if port in (0, 80, 443) else "{header.Host}"
    made = f"{made}://{host}" if kind == "scheme" else re.sub(r"(?i)\{header\.host\}", host, made)
    if unknown or "/" not in made:
        reason = f"{(unknown or [target])[0]} has no counterpart; this part answers with 503 instead"
        use(*rule.words)
        plan.omit(rule.line.place, reason, Loss.BROKEN)
        return Rule(match, {"respond": {"status": 503}}, place=rule.line.place)
    if kind != "location":
        rest = "{path}" if options.flag("drop-query") else "{target}"
        made = made.rstrip("/") + rest
        if options.flag("append-slash"):  # HAProxy appends no second one
            name = f"slash_after_{rest.strip('{}')}"
            plan.maps[name] = {"of": rest, "values_regex": {".*[^/]": "/"}}
            made += f"{{map.{name}}}"
    to_https = made == "https://{host}{target}"
    action = {**({} if to_https else {"to": made}), "status": status}
    return Rule(match, {"redirect": action}, place=rule.line.place, to_https=to_https)


def status_of(rule: Statement) -> int:
    options = Options(rule.words)
    return options.parsed("deny_status", number) or options.parsed("status", number) or _STATUSES.get(rule.action, 403)


def response(rule: Statement, match: Match, plan: Plan, *, is_http: bool) -> Rule:
    """Return the route for `return` or for a refusal, without the header fields that the rule adds."""
    options, status = Options(rule.words), status_of(rule)
    if rule.action in ("reject", "silent-drop") and is_http:
        plan.remark(_CLOSES)
    elif rule.action == "tarpit":
        plan.remark("`tarpit` delays its answer. Here clients get it at once.")
    text = options.take("lf-string")
    body = options.take("string") or text.replace("%%", "%")
    if VALUE.search(text.replace("%%", "")) or options.take("file", "lf-file"):
        plan.omit(rule.line.place, "write the text as `body`, which cannot contain values of a request", Loss.BROKEN)
        status, body = max(status, 503) if status < 400 else status, ""
    kind = options.take("content-type", "default-errorfiles") or "text/plain"
    content = {"body": body, "content_type": kind} if body else {}
    return Rule(match, {"respond": {"status": status, **content}}, place=rule.line.place)
