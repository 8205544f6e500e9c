"""Logins in Caddy: by password (`basic_auth`), and by another service (`forward_auth`)."""

import binascii
import re
from typing import Any, Final

from balancer.config.labels.draft import in_a_row
from balancer.config.schema.password_lines import kind_of
from balancer.migration.caddy.blocks import Directive, use_all, with_values
from balancer.migration.caddy.directives import SITE
from balancer.migration.caddy.headers import join_fields
from balancer.migration.caddy.proxy import Proxies
from balancer.migration.logins import UnsupportedLoginError, refusal, service_headers, with_url
from balancer.migration.matching import apart, both, covers
from balancer.migration.plan import Match, Plan, Rule
from balancer.migration.units import present
from balancer.migration.variables import filled, has_reference, readable
from balancer.migration.words import flag, use

_LOGINS: Final = ("basicauth", "basic_auth", "forward_auth")
_ENCODED: Final = re.compile(r"JDJ[a-zA-Z0-9+/]{77}=*")  # older versions of Caddy wrote bcrypt hashes in base64


def is_login(name: str) -> bool:
    """Whether the directive `name` can refuse clients."""
    return name in _LOGINS or bool(SITE.guard(name))


def leads_to_login(redirect: str) -> bool:
    """Whether the address of a redirect has a typical word of login pages, such as `login`."""
    return re.search(r"(?i)log-?in|sign-?in|auth|sso", redirect) is not None


def add_login(login: dict[str, Any], rule: Rule) -> None:
    """Add the settings `login` to a rule. A service comes before those of the rule, and its own password stays."""
    if "forward_auth" in login:
        rule.settings["forward_auth"] = in_a_row(login["forward_auth"], rule.settings.get("forward_auth"))
    else:
        rule.settings.setdefault("basic_auth", login["basic_auth"])


def close_second_passwords(rules: list[Rule], match: Match, each: Directive, args: list[str], plan: Plan) -> None:
    """If `each` asks for a password, put a closed rule before the rules with another one."""
    if each.name not in _LOGINS[:2]:
        return
    own, reason = basic_auth(each, args), "a later login of the same kind also applies, and a route has only one"
    for index, rule in reversed(list(enumerate(rules))):
        if rule.settings.get("basic_auth", own) != own and not rule.needs_login and not apart(match, rule.match):
            rules.insert(
                index,
                refusal(rule.match if covers(match, rule.match) else both(rule.match, match), each.place, reason, plan),
            )


def basic_auth(each: Directive, args: list[str]) -> dict[str, Any]:
    """Return `basic_auth` of our configuration for `each`. Raises UnsupportedLoginError."""
    if each.name not in _LOGINS:
        raise UnsupportedLoginError(SITE.guard(each.name))
    users = []
    for line in each.block:
        stored = use(*line.args[:1], line.name) if line.args else ""
        if _ENCODED.fullmatch(stored):
            stored = binascii.a2b_base64(stored).decode("ascii", "replace")
        if has_reference(stored) and not kind_of(filled(stored).encode("utf-8")):
            raise UnsupportedLoginError(f"{readable(stored)} has no hash of a password here; set it and import again")
        if kind_of(filled(stored).encode("utf-8")) != "bcrypt":
            raise UnsupportedLoginError("only bcrypt hashes can be copied; write a file with `htpasswd -B` instead")
        users.append(f"{line.name}:{stored}")
    if not users:
        raise UnsupportedLoginError("there are no users")
    flag(args[:1], "bcrypt")
    return {"users": users, "realm": use(*args[1:2]) or "restricted"}


def forward_auth(each: Directive, upstreams: list[str], proxies: Proxies, plan: Plan) -> dict[str, Any]:
    """Return `forward_auth` of our configuration for `each`. Raises UnsupportedLoginError."""
    own = {line.name: line for line in each.block}
    uri = " ".join(own["uri"].args) if "uri" in own else ""
    if not uri.startswith("/") or re.search(r"[{}\s]", uri):
        raise UnsupportedLoginError("the path for the service depends on the request")
    rule = Rule(Match(), {}, place=each.place)
    proxies.fill(rule, each, upstreams)
    if "pool" not in rule.action:
        raise UnsupportedLoginError("the address of the service depends on the request")
    copied = [inner for line in each.block if line.name == "copy_headers" for inner in (line, *line.block)]
    use_all(own["uri"], *copied)
    made = present(
        pool=rule.action["pool"],
        path=uri,
        copy_headers=[name for line in copied for name in (line.name, *line.args) if name != "copy_headers"],
        sign_in=_sign_in(own["handle_response"], own) if "handle_response" in own else "",
    )
    join_fields(rule, plan)
    host = rule.settings.get("host", "keep")
    if host != "keep":
        first = plan.pools[rule.action["pool"]].settings["backends"][0]
        rule.headers.request["Host"] = str(first).removesuffix(":80") if host == "backend" else host
    if rule.headers.request_add or rule.headers.response or rule.headers.response_add:
        plan.omit(each.place, "only `header_up` that sets or removes a field applies to the login service")
    return {**made, **service_headers(rule.headers.request)}


def _sign_in(answer: Directive, own: dict[str, Directive]) -> str:
    """Return the address to which clients are redirected if the login service answers 401."""
    conditions = [[line.name, *line.args] for name in answer.args if name in own for line in own[name].inner]
    words = [arg for line in answer.block for arg in (line.name, *line.args) if arg != "*"]
    to, unknown = with_values("".join(words[1:2]))
    is_known = not unknown and re.match(r"/|https?://", to) is not None
    if conditions != [["status", "401"]] or len(answer.block) != 1 or words[0] != "redir" or not is_known:
        raise UnsupportedLoginError("only a redirect for the status 401 has a counterpart")
    use(*answer.args[:1], *words[:2])
    flag(answer.block[0].args, "*", "302", "temporary")
    return with_url(to)
