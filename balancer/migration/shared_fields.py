"""Moves the changes of header fields that routes share to their listeners, or to `hosts`.

Invariant: each request and response gets the same fields as before. Only errors and redirects to https can get more.
"""

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import asdict

from balancer.config.model.value_names import is_known, named
from balancer.migration.matching import covers
from balancer.migration.overlaps import Overlaps
from balancer.migration.plan import Edits, Listener, Match, Plan, Rule

_OF_CONTENT: Final = re.compile(
    r"(?i)(?:.*-)?cache-control|expires|set-cookie|location|content-(?!security).*|etag|last-modified|accept-ranges|vary"
)
"""Fields that would harm an error, or that the balancer writes into its own responses."""
_REAL_IP: Final = ("X-Real-Ip", "{client}")  # containers get this field in any case
_HOST_FIELDS_MIN: Final = 3  # fewer fields are shorter at their routes than in a section of their own


def share_fields(plan: Plan) -> dict[str, Edits]:
    """Move shared changes to the listeners of `plan`. Returns the changes for `hosts`."""
    has_containers = "containers" in plan.settings  # their routes would get the fields, too
    for group in _connected(plan.listeners):
        rules = list({id(rule): rule for listener in group for rule in listener.rules}.values())
        shared = _shared(rules, [Edits(**listener.settings.get("headers", {})) for listener in group])
        if has_containers:
            shared = Edits(request={name: value for name, value in shared.request.items() if (name, value) == _REAL_IP})
        _remove(rules, shared)
        for listener in group:
            for kind, fields in asdict(shared).items():
                if fields:
                    own = listener.settings["headers"] = dict(listener.settings.get("headers", {}))
                    own[kind] = {**own.get(kind, {}), **fields}
    return {} if has_containers else dict(_of_hosts(plan.listeners))


def _connected(listeners: list[Listener]) -> list[list[Listener]]:
    """Group the listeners that have routes in common."""
    groups: list[tuple[set[int], list[Listener]]] = []
    for listener in [each for each in listeners if each.rules]:
        rules = set(map(id, listener.rules))
        joined = [group for group in groups if group[0] & rules]
        groups = [group for group in groups if not group[0] & rules]
        members = [each for _, group in joined for each in group]
        groups.append((rules.union(*(known for known, _ in joined)), [*members, listener]))
    return [group for _, group in groups]


def _of_hosts(listeners: list[Listener]) -> Iterator[tuple[str, Edits]]:
    sites: dict[tuple[str, ...], dict[int, Rule]] = {}
    for rule in [rule for listener in listeners for rule in listener.rules if rule.match.hosts]:
        sites.setdefault(tuple(rule.match.hosts), {})[id(rule)] = rule
    indexes = [(listener.rules, Overlaps(listener.rules)) for listener in listeners]
    for hosts, own in sites.items():
        rules = list(own.values())
        shared = _shared(rules, [])
        names = [name for fields in asdict(shared).values() for name in fields]
        if len(names) < _HOST_FIELDS_MIN or "*" in "".join(hosts) or any(map(_OF_CONTENT.fullmatch, names)):
            continue
        site = Match(hosts=list(hosts))
        reached = [rule for each, index in indexes for rule in _reached(site, [each[at] for at in index.of(site)])]
        if all(id(rule) in own or _is_error(rule) for rule in reached):
            _remove(rules, shared)
            yield from ((host, shared) for host in hosts)


def _reached(site: Match, rules: list[Rule]) -> Iterator[Rule]:
    """Yield the rules that can get requests for a site."""
    for rule in rules:
        yield rule
        if covers(rule.match, site) and not rule.needs_login:
            return


def _is_error(rule: Rule) -> bool:
    return bool(rule.action.get("respond", {}).get("status", 200) >= 400)


def _shared(rules: list[Rule], earlier: list[Edits]) -> Edits:
    """Return the changes that can come before those of `rules`. `earlier` are the changes that come there already."""
    shared = Edits()
    for kind, fields in asdict(shared).items():
        part = kind.partition("_")[0]
        # Only routes with backends send requests.
        group = [rule for rule in rules if part == "response" or _has_backends(rule)]
        taken = {name.lower() for edits in earlier for name in _names(edits, part)}
        for name in dict.fromkeys(name for rule in group for name in getattr(rule.headers, kind)):
            lacking = [rule for rule in group if name not in getattr(rule.headers, kind)]
            values = [getattr(rule.headers, kind)[name] for rule in group if name in getattr(rule.headers, kind)]
            if name.lower() in taken or (lacking and _OF_CONTENT.fullmatch(name)) or any(map(_has_backends, lacking)):
                continue
            if 2 * sum(not _is_error(rule) for rule in lacking) >= len(values):  # each of these needs a `remove`
                continue
            usual = max(dict.fromkeys(values), key=values.count)
            # `set` of a route replaces the shared value. Other changes would combine with it, in another order.
            is_alone = all([*map(str.lower, _names(rule.headers, part))].count(name.lower()) < 2 for rule in group)
            is_enough = values.count(usual) > max(1, len(values) / 2 if kind == part else len(values) - 1)
            if is_alone and is_enough and all(map(is_known, named(usual))):  # only a route knows the groups of its path
                fields[name] = usual
    return shared


def _has_backends(rule: Rule) -> bool:
    return "pool" in rule.action or "php" in rule.action.get("files", ())


def _names(edits: Edits, part: str) -> list[str]:
    return [name for kind, fields in asdict(edits).items() if kind.startswith(part) for name in fields]


def _remove(rules: list[Rule], shared: Edits) -> None:
    """Remove the shared changes from `rules`. A rule that lacks a shared field removes it from its own responses."""
    for rule in rules:
        lacked: list[str] = []
        left = {kind: dict(fields) for kind, fields in asdict(rule.headers).items()}  # rules can share their mappings
        for kind, fields in asdict(shared).items():
            for name, value in fields.items():
                if left[kind].get(name) == value:
                    del left[kind][name]
                elif value and kind.startswith("response") and name not in left[kind] and not _is_error(rule):
                    lacked.append(name)
        replaced = {name.lower() for name in left["response"]}
        left["response"] |= {name: "" for name in lacked if name.lower() not in replaced}
        rule.headers = Edits(**left)
