"""Translates branches that depend on whether a file exists, and that both send files: the result has `fallback_root`.

A `root` line can still follow for either branch, and for the test. So until `settle`, the action `files` keeps the
other branch under SECOND, and the folder of the test under TESTED.
"""

from typing import Any, Final

from balancer.migration.caddy.blocks import Directive, inside
from balancer.migration.matching import RULES_MAX, apart, both, covers
from balancer.migration.plan import Loss, Match, Plan, Rule

SECOND: Final = "second"
TESTED: Final = "tested"
_MAY_DIFFER: Final = ("compress", "access_log")
_HOME: Final = Match(path=["/"])


def tested_root(matcher: Directive) -> dict[str, str]:
    """Return the `root` of the test that decides. Of `not file` and `file`, that is the first."""
    negated = [each for line in matcher.inner if line.name == "not" for each in line.inner]
    tests = [line for line in (*negated, *matcher.inner) if line.name == "file"]
    roots = [line.args[0] for test in tests[:1] for line in inside(test.block) if line.name == "root" and line.args]
    return {"root": roots[0]} if roots else {}


def give_root(files: dict[str, Any], root: str) -> None:
    """Apply a `root` line to all parts of `files` that have no folder yet."""
    for part in (files, files.get(SECOND, {}), files.get(TESTED, {})):
        part.setdefault("root", root)


def branches(if_found: list[Rule], if_missing: list[Rule], match: Match, tested: dict[str, str]) -> list[Rule] | None:
    """Return the rules for the requests that meet `match`, or None if some cannot have both branches."""
    made: list[Rule] = []
    for first in _reached(if_found, match):
        where = _narrowed(first.match, match)
        for second in _reached(if_missing, where):
            rule = _joined(first, second, _narrowed(second.match, where), tested)
            if rule is None or len(made) >= RULES_MAX:
                return None
            made.append(rule)
    return made or None


def _reached(rules: list[Rule], match: Match) -> list[Rule]:
    reached = []
    for rule in rules:
        if not apart(rule.match, match):
            reached.append(rule)
        if covers(rule.match, match):
            break
    return reached


def _narrowed(one: Match, other: Match) -> Match:
    if covers(one, other):
        return other
    return one if covers(other, one) else both(one, other)


def _joined(first: Rule, second: Rule, match: Match, tested: dict[str, str]) -> Rule | None:
    if first.action == second.action and "files" not in first.action and first.same_effect(second):
        return first.copy(match)
    if first.action.keys() != {"files"} or first.action["files"].keys() & {SECOND, "php"}:
        return None
    rule = first.copy(match)
    files = rule.action["files"]
    files[TESTED] = dict(tested)
    files.pop("fallback_file", None)  # this branch has no missing files
    if second.action == {"respond": {"status": 404}}:
        return rule
    other = second.action.get("files", {})
    if second.action.keys() != {"files"} or other.keys() & {SECOND, "php"} or _rules_of(first) != _rules_of(second):
        return None
    files[SECOND] = {**other, "has_own_headers": first.headers != second.headers}
    return rule


def _rules_of(rule: Rule) -> dict[str, Any]:
    return {key: value for key, value in rule.settings.items() if key not in _MAY_DIFFER}


def settle(rule: Rule, files: dict[str, Any], default_root: str, plan: Plan) -> None:
    """Turn SECOND and TESTED into keys of our configuration, and note what these cannot say."""
    give_root(files, default_root)
    second, tested = files.pop(SECOND, None), files.pop(TESTED, None)
    place, root = rule.place, files["root"]
    if place is None:
        return
    if tested is not None and tested["root"].rstrip("/") != root.rstrip("/"):
        plan.omit(place, f"files are searched in {root}, and not in {tested['root']}; check the route", Loss.BROKEN)
    if second is None:
        return
    files["hide"] = [*files.get("hide", []), *second.get("hide", [])]
    files |= {key: second[key] for key in ("fallback_file", "default_extension") if key in second}
    if second["has_own_headers"]:
        plan.omit(place, "missing files get the header fields of this branch, and not those of their own")
    if second["root"] == root:
        return
    files["fallback_root"] = second["root"]
    has_pages = second.keys() & {"fallback_file", "default_extension", "listing"}
    if has_pages or (second.get("index") != [] and covers(rule.match, _HOME)):
        advice = f"{second['root']} sends only files that requests name; put its index and fallback pages into {root}"
        plan.omit(place, advice, Loss.BROKEN)
