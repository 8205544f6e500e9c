"""The middlewares that redirect clients: `redirectscheme` and `redirectregex`."""

import re
from itertools import product
from typing import Final

from balancer.config.labels.conditions import Conditions
from balancer.config.labels.draft import Draft, Section
from balancer.config.labels.options import LabelError, Options
from balancer.config.labels.replacements import placeholder
from balancer.config.model.containers import SUFFIX
from balancer.config.schema.path_pattern import has_alternatives
from balancer.config.schema.scalars import shown

_GROUP: Final = re.compile(r"\$(?:\{([0-9A-Za-z_]+)\}|([0-9]+))", re.ASCII)
_WITH_ORIGIN: Final = re.compile(r"\^\((https\??://(?:\[\^/\][+*]|[^/()]+(?=[/)])))")
"""Detects a pattern whose first group contains the scheme and the host, such as `^(https?://[^/]+/app)$`."""
_STARTS: Final = ("^", "http", ".*", "(.*", "(.+", "(http")
_OPEN_END: Final = re.compile(r"\(\.[*+]\)\$?$")
"""A group at the end of a pattern that matches the rest of the URL."""
_PART: Final = re.compile(
    r"(?P<optional>\((?:\?:)?(?:[\w./:-]|\\[.-])+\)|[\w/])\?|(?P<group>\((?!\?)[^()]*\))|\\[.-]|[\w./:-]", re.ASCII
)
"""A part of a simple pattern: an optional text, a group, or a character."""
_OPTIONAL_MAX: Final = 4  # each optional text doubles the work


def redirect_scheme(draft: Draft, name: str, options: Options) -> None:
    if options.text("scheme").lower() != "https":
        raise LabelError("scheme can only be https here")
    port = options.text("port")
    to_https(draft, name, permanent=options.boolean("permanent"), port="" if port == "443" else port)


def to_https(draft: Draft, name: str, *, permanent: bool, port: str = "", host: str = "") -> None:
    """Redirect http requests to https. The rest of the URL stays the same, except for `port` and `host`."""
    if port and not re.fullmatch(r"[0-9]{1,5}", port, re.ASCII):
        raise LabelError(f"port: {shown(port)} is not a port")
    authority = (host or "{host}") + f":{port}" * bool(port)
    draft.redirect(f"https://{authority}{_target(draft, name)}", permanent=permanent, match={}, plain=True)


def redirect_regex(draft: Draft, name: str, options: Options) -> None:
    """Redirect requests whose URL matches a pattern. A lookup table with this pattern computes the target."""
    pattern, target = options.text("regex").replace(r"\/", "/"), options.text("replacement")
    permanent = options.boolean("permanent")
    if not pattern or not target:
        raise LabelError("regex or replacement is missing")
    in_path = pattern.startswith("/") and target.startswith("/") and not has_alternatives(pattern)
    if not in_path and not pattern.startswith(_STARTS):
        raise LabelError("regex must begin with ^, because the text before it could not stay in the new URL")
    to = _GROUP.sub(lambda found: placeholder(found[1] or found[2], in_path), target)
    if in_path:
        pattern, to = f"^(https?://[^/]+.*?){pattern}", "{1}" + to
    url = "{scheme}://{host}" + _target(draft, name)
    unchanged = _unchanged(pattern, to, url) or _fixed_target(pattern, to, url)
    if to.startswith("{1}://") and re.match(r"\^?\((?:https\?|http\|https|https\|http)\)", pattern):
        to = to.replace("{1}", "{scheme}", 1)
    elif to.startswith("{1}"):
        pattern = re.sub(r"^\^?\(\.[*+]\)", "^(https?://[^/]+.*)", pattern)
    if (found := _WITH_ORIGIN.match(pattern)) and to.startswith("{1}"):
        # Move the scheme and the host out of the group. The target gets them from placeholders instead.
        pattern = f"^{found[1]}({pattern[found.end() :]}"
        to = "{scheme}://{host}" + to
    last = f"{{{_groups(pattern)}}}"
    ends_in_host = re.search(rf"://(?:[^/]*\.)?{re.escape(last)}$", to) is not None
    if _OPEN_END.search(pattern) and "/" not in pattern.partition("//")[2] and ends_in_host:
        # The last group matches both the host and the path. Split it into two groups, because a value that is inserted
        # as a host cannot contain a slash.
        pattern = _OPEN_END.sub("([^/]*)(/.*)", pattern)
        to += f"{{{_groups(pattern)}}}"
    elif not pattern.endswith("$"):
        pattern += "(?P<rest>(?s:.*))"  # the new URL also ends with the text after the match
        to += "{rest}"
    value = _table(draft, name, {"of": url, "values_regex": {pattern: to}})
    draft.redirect(
        value, permanent=permanent, match={"values": {value: "*"}, **({"not": unchanged} if unchanged else {})}
    )


def _unchanged(pattern: str, to: str, url: str) -> list[Conditions]:
    """Return conditions for URLs that are their own target. Traefik serves them, and a redirect would be a loop.

    Such patterns have optional texts, as in `https?://(www[.])?(.+)`. Each choice of them is compared with `to`.
    """
    core = pattern.removeprefix("^").removesuffix("$")
    parts = list(_PART.finditer(core))
    if "".join(part[0] for part in parts) != core or sum(bool(part["optional"]) for part in parts) > _OPTIONAL_MAX:
        return []
    found: list[Conditions] = []
    earlier: list[str] = []  # the pattern prefers these choices
    for chosen in product(*([part["optional"], ""] if part["optional"] else [part[0]] for part in parts)):
        old, new, number = "", to, 0
        for part, source in zip(parts, chosen, strict=True):
            text = re.sub(r"\?:|[\\()]", "", source)
            if re.match(r"\((?!\?)", part[0]):
                number += 1
                text = f"{{{number}}}" if part["group"] else text
                new = new.replace(f"{{{number}}}", text)
            old += text
        regex = "".join(chosen) + ("" if pattern.endswith("$") else ".*")
        if old == new:
            others = {"not": [{"values_regex": {url: "|".join(earlier)}}]} if earlier else {}
            found.append({"values_regex": {url: regex}, **others})
        earlier.append(regex)
    return found


def _fixed_target(pattern: str, to: str, url: str) -> list[Conditions]:
    """Return the condition for a target without groups, which the pattern may match, too.

    The pattern is not tried on it, because it is not checked yet and could take very long.
    """
    takes_rest = re.search(r"(?:\$|\.[*+]\)?)$", pattern) is not None
    return [{"values_regex": {url: re.escape(to)}}] if takes_rest and re.fullmatch(r"https?://[^{/]+/[^{]*", to) else []


def _table(draft: Draft, name: str, table: Section) -> str:
    """Add a lookup table. Returns the placeholder for its result."""
    if draft.strips or draft.prefix:  # other routers with this middleware can change paths in another way
        name += f"_for_{draft.name}"
    bare = re.sub(r"[^A-Za-z0-9_]", "_", name) + "_" + SUFFIX.removeprefix("@")
    return f"{{map.{draft.add('maps', bare, table)}}}"


def _target(draft: Draft, name: str) -> str:
    """Return the placeholder for the path and query, including the changes by earlier middlewares."""
    unchanged = f"{draft.prefix}{{target}}"
    if not draft.strips:
        return unchanged
    new = draft.prefix + draft.replacement
    changes = {f"{re.escape(strip)}{'' if strip[-1] == '/' else '/?'}(.*)": f"{new}/{{1}}" for strip in draft.strips}
    return _table(draft, f"{name}_path", {"of": "{target}", "values_regex": changes, "default": unchanged})


def _groups(pattern: str) -> int:
    try:
        return re.compile(pattern).groups
    except re.error, RecursionError, OverflowError:
        raise LabelError(f"regex: {shown(pattern)} cannot be used here") from None
