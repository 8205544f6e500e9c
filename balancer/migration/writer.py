"""Writes a plan as a configuration file. Comments show where each part comes from, and what was left out there."""

import os
import textwrap
from collections.abc import Mapping
from copy import deepcopy
from typing import Any, Final

from balancer.config.checks.match import as_search, is_too_short
from balancer.config.hints.path_patterns import literal_advice, pattern_advice
from balancer.config.load import load
from balancer.config.model import UNEDITABLE_FIELDS
from balancer.errors import ConfigError
from balancer.migration.access_lists import written_entry
from balancer.migration.aliases import with_aliases
from balancer.migration.comments import Comments
from balancer.migration.layout import arrange
from balancer.migration.matching import given
from balancer.migration.named_binds import replace_named_binds
from balancer.migration.names import of_listener, of_rule, unique
from balancer.migration.patterns import escaped
from balancer.migration.plan import ACCESS, Edits, Listener, Match, MigrationError, Part, Plan, Rule
from balancer.migration.repairs import Sections, repair
from balancer.migration.request_ids import replace_request_ids
from balancer.migration.shared_fields import share_fields
from balancer.migration.shares import SPLIT, write_split
from balancer.migration.units import ClampedNumber, ClampedText
from balancer.migration.variables import filled, readable
from balancer.migration.yaml_text import entry, item

# Each round removes all invalid parts. A removal can make other parts invalid, so several rounds are needed.
_ROUNDS_MAX: Final = 30
_NETWORKS: Final = ("trusted_proxies", "proxy_protocol", "allow", "deny")  # keys of a listener
_COMMENT_WIDTH: Final = 118
_LINKS: Final = (
    "Here a link that leads out of the folder must belong to root, or to the owner of its target (`links: owner`). "
    "Hidden files, except in .well-known, and the source of PHP scripts are never sent."
)


def write(plan: Plan, environ: Mapping[str, str]) -> str:
    """Return the text of the configuration file. Parts that our configuration does not accept become omissions."""
    sections = _sections(plan)
    for _ in range(_ROUNDS_MAX):
        try:  # the text has no comments about omissions yet, because this loop can add omissions
            problems = load(_text(sections, plan).encode("utf-8"), "balancer.yaml", environ).warnings
        except ConfigError as error:
            problems = error.problems
        if not repair(sections, [each for each in problems if not each.warning], plan):
            break
    if not sections["listeners"] or not (not plan.listeners or sections["routes"] or "containers" in plan.settings):
        reason = f" ({min(reversed(plan.omissions), key=lambda each: each.loss)})" if plan.omissions else ""
        raise MigrationError(f"{plan.source}: nothing is left to import{reason}")
    _note_empty_pools(sections, plan)
    parts = {f"{key}.{name}": part.settings for key in sections for name, part in sections[key].items()}
    for path, value in (plan.settings | parts).items():
        _note_clamped(path, value, plan)
    return _text(sections, plan, Comments(sections, plan))


def _note_empty_pools(sections: Sections, plan: Plan) -> None:
    for name, pool in sections["pools"].items():
        if not pool.settings.get("backends") and "backends_from" not in pool.settings:
            plan.advise(f"The pool {name} has no backends, so its requests fail. Write them into its `backends`.")


def _note_clamped(path: str, value: object, plan: Plan) -> None:
    if isinstance(value, ClampedText | ClampedNumber):
        plan.remark(f"`{path}` is {value}, the nearest possible value. {plan.product} has {value.wanted}.")
    elif isinstance(value, dict):
        for key, inner in value.items():
            _note_clamped(f"{path}.{key}", inner, plan)
    elif isinstance(value, list):
        for index, inner in enumerate(value):
            _note_clamped(f"{path}[{index}]", inner, plan)


def _sections(plan: Plan) -> Sections:
    _without_missing_logs(plan)
    replace_request_ids(plan)
    replace_named_binds(plan)
    routes = arrange(plan)
    hosts = {host: Part({"headers": _headers(edits)}) for host, edits in share_fields(plan).items()}
    maps = {name: Part(each) for name, each in plan.maps.items()}
    made: Sections = {"listeners": {}, "hosts": hosts, "maps": maps, "routes": {}}
    for rule in routes:
        if "files" in rule.action and "links" not in rule.action["files"]:  # nginx and Caddy follow all links
            rule.action["files"]["links"] = "owner"
            plan.remark(f"{plan.product} follows all symbolic links. {_LINKS}")
        rule.name = unique(of_rule(rule), made["routes"])
        write_split(rule, plan)
        made["routes"][rule.name] = Part(_route(rule), rule.place, [*rule.notes], rule.site)
        if "mirror" in rule.settings:
            made["routes"][rule.name].notes.append(f"As in {plan.product}, the mirror also gets POST: unsafe_methods.")
    names_all = any(each.is_restricted and len(each.rules) < len(routes) for each in plan.listeners)
    for listener in (*plan.listeners, *plan.streams):
        names = [rule.name for rule in listener.rules]
        settings = _listener(listener, names, may_omit_names=len(names) >= len(routes) and not names_all)
        name = unique(of_listener(listener), made["listeners"])
        made["listeners"][name] = Part(settings, listener.place, [*listener.notes])
    made["pools"] = {**plan.pools}
    texts = repr([plan.settings, *(part.settings for parts in made.values() for part in parts.values())])
    made["maps"] = {name: part for name, part in maps.items() if f"{{map.{name}}}" in texts}  # routes were omitted
    for part in [part for parts in made.values() for part in parts.values()]:
        part.settings = deepcopy(part.settings)  # a repair of one part must not change another part
    return made


def _without_missing_logs(plan: Plan) -> None:
    """Write an access log to stdout if its folder is missing. Caddy creates such folders, and the balancer does not."""
    for settings in [rule.settings for listener in plan.listeners for rule in listener.rules]:
        log = settings.get("access_log", "")
        folder = os.path.dirname(log.get("path", "") if isinstance(log, dict) else log)
        if folder and not os.path.isdir(filled(folder)):
            settings["access_log"] = {**log, "path": "stdout"} if isinstance(log, dict) else "stdout"
            advice = "so its access logs go to stdout. Make the folder, and import again."
            plan.advise(f"There is no folder {readable(folder)} here, {advice}")


def _listener(listener: Listener, names: list[str], *, may_omit_names: bool) -> dict[str, Any]:
    settings = dict(listener.settings)
    lists = [key for key in _NETWORKS if isinstance(settings.get(key), list)]
    settings |= {key: [written_entry(each) for each in settings[key]] for key in lists}
    redirects = settings.pop("redirect_to_https", None)
    made: dict[str, Any] = {"bind": listener.bind[0] if len(listener.bind) == 1 else listener.bind}
    if listener.secure:
        gets_all = "acme" in listener.tls and not listener.certificates
        made["tls"] = {**({} if gets_all else {"certificates": listener.certificates}), **listener.tls}
    if redirects:
        made["redirect_to_https"] = redirects
    is_http = not settings.keys() & {"tcp", "udp"}
    if is_http and ((redirects and names) or (not redirects and not may_omit_names)):
        made["routes"] = names
    if headers := _headers(Edits(**settings.pop("headers", {}))):
        made["headers"] = headers
    return {**made, **settings}


def _route(rule: Rule) -> dict[str, Any]:
    match = conditions(rule.match)
    if rule.action.get("respond", {}).get("status", 200) >= 400 or rule.settings.keys() & {*ACCESS, "rate_limits"}:
        _anchor(match)
    excluded = match.get("not", [])
    for each in excluded if isinstance(excluded, list) else [excluded]:
        _quote_paths(each)
    made: dict[str, Any] = {**({"match": match} if match else {}), **rule.action}
    redirect = made.get("redirect")
    if isinstance(redirect, dict) and redirect.get("status") == 308:
        made["redirect"] = redirect["to"]
    headers = _headers(rule.headers)
    if not made.keys() & {"pool", SPLIT} and "php" not in made.get("files", ()):
        headers.pop("request", None)  # this route uses no backends, so it needs no changes of requests
    settings = {"rewrite": rule.settings.get("rewrite"), "headers": headers, **rule.settings}
    return made | {key: value for key, value in settings.items() if value not in (None, {})}


def _anchor(match: dict[str, Any]) -> None:
    """Show that the patterns of a guard are meant for whole paths. Otherwise `check` would refuse them."""
    _quote_paths(match)
    for name, pattern in match.get("headers_regex", {}).items():
        if is_too_short(name, pattern):
            match["headers_regex"] = {**match["headers_regex"], name: f"^(?:{pattern})$"}
    pattern = match.get("path_regex", "")
    if pattern and as_search(pattern):
        flags = "(?i)" if pattern.startswith("(?i)") else ""
        match["path_regex"] = f"{flags}^{pattern.removeprefix(flags)}$"
    for each in match.get("any", ()):
        _anchor(each)


def _quote_paths(match: dict[str, Any]) -> None:
    """Write paths as a pattern if one only looks like a pattern, such as `/admin/*` in a `location` of nginx."""
    for key in ("path", "path_prefix") if "path_regex" not in match else ():
        paths = [match[key]] if isinstance(match.get(key), str) else match.get(key, [])
        has_star = key == "path" and any(path.endswith("*") for path in paths)
        if has_star or any(pattern_advice(path) or literal_advice(path) for path in paths):
            del match[key]
            pattern = "|".join(escaped(path) if key == "path" else _prefix_pattern(path) for path in paths)
            match["path_regex"] = f"^(?:{pattern})$"
            return


def _prefix_pattern(prefix: str) -> str:
    return escaped(prefix.removesuffix("*")) + (".*" if prefix.endswith(("*", "/")) else "(?:/.*)?")


def conditions(match: Match) -> dict[str, Any]:
    """Return the conditions in `match` in the form of our configuration."""
    made: dict[str, Any] = {}
    for name in given(match):
        value = getattr(match, name)
        if name in ("any", "excluded"):
            value = [conditions(each) for each in value]
        elif name == "client":
            value = [written_entry(each) for each in value]
        is_single = isinstance(value, list) and len(value) == 1 and name not in ("any", "hosts")
        made["not" if name == "excluded" else name] = value[0] if is_single else value
    return made


def _headers(edits: Edits) -> dict[str, Any]:
    """Convert `edits` to a `headers` setting. Skip header fields that only the balancer may set, such as Connection."""
    made: dict[str, Any] = {}
    for part, fields in (("request", edits.request), ("response", edits.response)):
        fields = {name: value for name, value in fields.items() if name.lower() not in UNEDITABLE_FIELDS}
        changes = {
            "set": {name: value for name, value in fields.items() if value},
            "add": getattr(edits, f"{part}_add"),
            "default": edits.response_default if part == "response" else {},
            "remove": [name for name, value in fields.items() if not value],
        }
        if any(changes.values()):
            made[part] = {kind: change for kind, change in changes.items() if change}
    return made


def _text(sections: Sections, plan: Plan, comments: Comments | None = None) -> str:
    """Return the file. Without `comments`, it is only for the check, and has no aliases."""
    lines = _comment([f"Written by `balancer import` from {plan.source}, a configuration of {plan.product}."], indent=0)
    lines += _comment(comments.first if comments else [], indent=0)
    for key, value in plan.settings.items():
        lines += entry(key, value, 0)
    named = [(name, part.settings) for parts in sections.values() for name, part in parts.items()]
    settings = iter(with_aliases(named) if comments else [each for _, each in named])
    for section, parts in sections.items():
        if parts or (section == "routes" and plan.listeners):
            lines += ["", f"{section}:" if parts else f"{section}: []"]
        site = ""
        for name, part in parts.items():
            if part.site not in ("", site):
                lines += [""] * bool(site)
                site = part.site
                lines += _comment([site, *(comments.by_site.pop(site, ()) if comments else ())])
            lines += _comment([*([str(part.place)] if part.place else []), *part.notes])
            if section == "routes":
                lines += item({"name": name, **next(settings)}, 2, block=True)
            else:
                lines += entry(name, next(settings), 2, block=True)
    return "\n".join(lines) + "\n"


def _comment(texts: list[str], indent: int = 2) -> list[str]:
    lines = []
    for raw in texts:
        # Names in the original can contain line breaks, which would end the comment, and signs that YAML refuses.
        text = "".join(sign if sign.isprintable() else " " for sign in readable(raw))
        keeps_form = text.startswith(" ") or len(text) <= _COMMENT_WIDTH - indent - 2
        lines += [text] if keeps_form else textwrap.wrap(text, _COMMENT_WIDTH - indent - 2, break_long_words=False)
    return [f"{' ' * indent}# {line}" for line in lines]
