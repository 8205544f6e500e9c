"""Upper and lower case in paths. Caddy ignores the case, but conditions of our configuration do not.

If a part of a site restricts access, its paths become case-insensitive patterns. All other parts keep their paths,
which are easier to read.
"""

import re
from typing import Any, Final

from msgspec.structs import replace

from balancer.migration.caddy.logins import leads_to_login
from balancer.migration.matching import apart, at_path, both, given
from balancer.migration.overlaps import Overlaps
from balancer.migration.patterns import escaped
from balancer.migration.plan import ACCESS, Match, Plan, Rule

_REMARK: Final = "Caddy ignores upper and lower case in paths. Here only protected parts do, so /API is not /api."
_FOR_ALL: Final = {"hosts", "path", "path_prefix", "path_regex"}  # these conditions do not depend on the client


def ignore_case(rules: list[Rule], plan: Plan) -> None:
    """Make the paths of a protecting rule case-insensitive where this is necessary.

    It is necessary if a client could change the case of a path and so reach a later rule without this protection.
    """
    overlaps = Overlaps(rules)
    for index, rule in enumerate(rules):
        own, match = guard(rule), _in_any_case(rule.match)
        of_host = overlaps.of(Match(hosts=rule.match.hosts))
        later = [rules[place] for place in of_host if place > index and not apart(rule.match, rules[place].match)]
        if own and any("refused" not in (other := guard(each)) and other != own for each in later):
            rule.match = match
            continue
        if match != rule.match:
            plan.remark(_REMARK)
        # Make the excluded paths case-insensitive too, because later rules may protect them.
        rule.match = replace(rule.match, excluded=match.excluded)


def guards_page(rule: Rule, page: str) -> bool:
    """Whether the rule protects the path `page`, and applies only to certain paths."""
    return bool(guard(rule).keys() - {"files", "rate_limits"}) and at_path(rule.match, page) not in (None, rule.match)


def guard(rule: Rule) -> dict[str, Any]:
    """Return those settings of a rule that can refuse clients. A 404 for missing files counts as a refusal."""
    answer, files, redirect = (rule.action.get(key, {}) for key in ("respond", "files", "redirect"))
    # A redirect for only some clients may be meant to keep these clients away from a page.
    of_clients = bool(redirect) and bool(given(rule.match).keys() - _FOR_ALL)
    if rule.to_https or answer.get("status", 200) >= 400 or leads_to_login(redirect.get("to", "")) or of_clients:
        return {"refused": True}
    only_files = {"files": True} if files and "pool" not in rule.action and "fallback_file" not in files else {}
    return only_files | {key: rule.settings[key] for key in (*ACCESS, "rate_limits") if key in rule.settings}


def _in_any_case(match: Match) -> Match:
    """Return a version of `match` that ignores the case of paths."""
    made = replace(match, any=list(map(_in_any_case, match.any)), excluded=list(map(_in_any_case, match.excluded)))
    patterns = [escaped(path) for path in match.path]
    for prefix in match.path_prefix:
        end = ".*" if prefix.endswith(("/", "*")) else "(?:/.*)?"
        patterns.append(escaped(prefix.removesuffix("*")) + end)
    if not re.search("[A-Za-z]", "".join(patterns)):
        return made
    return both(replace(made, path=[], path_prefix=[]), Match(path_regex=f"(?i){'|'.join(patterns)}"))
