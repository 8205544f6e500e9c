"""The draft of a route, in the form of the configuration file. Middlewares change the draft one after the other."""

from copy import deepcopy
from typing import Any, Final

import msgspec

from balancer.config.labels.conditions import Conditions, both
from balancer.config.labels.options import LabelError

type Section = dict[str, Any]

_BEFORE_ACTIONS: Final = ("allow", "deny", "rate_limits", "basic_auth", "forward_auth")
"""Route settings that check a request before a redirect. A redirect inherits them from the middlewares before it."""
CLIENT: Final = ("X-Real-Ip", "{client}")
"""By default, backends get the address of the client in this header field. A middleware can change the field."""
_ACCESS: Final = ("allow", "basic_auth", "forward_auth")


class Draft(msgspec.Struct):
    """The settings of a route, and the entries that the route needs in other sections of the file."""

    name: str
    match: Conditions
    route: Section = {}
    redirects: list[Section] = []  # and other answers of middlewares
    strips: list[str] = []  # prefixes of paths; the first prefix that matches is removed
    # Backends get the removed prefix in a header field, because they need it for their links.
    reports_prefix: bool = False
    replacement: str = ""  # the text that replaces the removed prefix
    prefix: str = ""  # a prefix that is added to all paths afterwards
    new_path: Section = {}  # `regex` and `to` of a rewrite, which come last
    retry: Section = {}
    sections: dict[str, Section] = {}  # additions to `pools`, `rate_limits` and `maps`, by section and name
    omitted: list[str] = []  # a sentence for each setting that is left out, because it protects nothing

    @property
    def is_protected(self) -> bool:
        return any(key in self.route for key in _ACCESS)

    def add(self, section: str, name: str, value: Section) -> str:
        self.sections.setdefault(section, {})[name] = value
        return name

    def set_once(self, key: str, value: object) -> None:
        """Set a key of the route. Raises LabelError if another middleware has set a different value."""
        if self.route.setdefault(key, value) != value:
            raise LabelError(f"two middlewares of the same type cannot be combined here (`{key}` of a route)")

    def set_first(self, key: str, value: object) -> None:
        """Set a key of the route that protects nothing. If middlewares disagree, the first one wins."""
        if self.route.setdefault(key, value) != value:
            self.omitted.append(f"two middlewares set `{key}`, so only the first one applies")

    def fields(self, part: str, kind: str) -> Any:
        """Return the header fields that the route changes. `part` is `request` or `response`, and `kind` is `set` or
        `remove`. The caller may add fields to the result.
        """
        changes = self.route.setdefault("headers", {}).setdefault(part, {})
        return changes.setdefault(kind, {} if kind == "set" else [])

    def report_client(self) -> None:
        """Send the address of the client to backends, as Traefik does."""
        field, value = CLIENT
        changes = self.route.get("headers", {}).get("request", {})
        if field.lower() not in [name.lower() for names in changes.values() for name in names]:
            self.fields("request", "set")[field] = value

    def redirect(self, to: str, *, permanent: bool, match: Conditions, plain: bool = False) -> None:
        """Redirect requests that also meet the condition `match`. With `plain`, only http requests are redirected."""
        self.answer(match, {"redirect": {"to": to, "status": 308 if permanent else 307}}, plain=plain)

    def answer(self, match: Conditions, action: Section, *, plain: bool = False) -> None:
        """Let `action` answer requests that also meet `match`. Later middlewares do not get these requests."""
        kept = {key: value for key, value in self.route.items() if key in _BEFORE_ACTIONS}
        if fields := self.route.get("headers", {}).get("response"):
            kept["headers"] = {"response": deepcopy(fields)}
        self.redirects.append({"match": match, **action, "plain": plain, **kept})

    def rewritten(self) -> list[Section]:
        """Return a copy of the route for each possible change of the path. The first copy that matches a request is
        used.
        """
        routes = self._with_prefixes()
        if self.new_path:
            routes = [{**route, "rewrite": {**route.get("rewrite", {}), **self.new_path}} for route in routes]
        return routes

    def _with_prefixes(self) -> list[Section]:
        # X-Forwarded-Prefix is only for paths that have the prefix.
        all_have_it = not self.reports_prefix or _begins_with(self.match, tuple(self.strips))
        if len(self.strips) == 1 and not self.prefix and all_have_it:
            replaced = {"replace_prefix": self.replacement} if self.replacement else {}
            return [self._without(self.strips[0], self.match, replaced)]
        replaced = {"replace_prefix": self.prefix + self.replacement}
        found = [self._without(prefix, both(self.match, {"path_prefix": [prefix]}), replaced) for prefix in self.strips]
        last = {**self.route, "match": self.match}
        if self.prefix:
            last["rewrite"] = {"strip_prefix": "/", "replace_prefix": self.prefix}
        return [*found, last]

    def _without(self, prefix: str, match: Conditions, replaced: Section) -> Section:
        """Return a copy of the route. The copy has the condition `match`, and removes `prefix` from the path."""
        route = {**deepcopy(self.route), "match": match, "rewrite": {"strip_prefix": prefix, **replaced}}
        if self.reports_prefix:
            fields = route.setdefault("headers", {}).setdefault("request", {}).setdefault("set", {})
            fields.setdefault("X-Forwarded-Prefix", prefix)
        return route


def _begins_with(match: Conditions, prefixes: tuple[str, ...]) -> bool:
    """Whether it is certain that each path that meets `match` has one of the prefixes."""
    paths, choices = [*match.get("path", ()), *match.get("path_prefix", ())], match.get("any", ())
    if paths and all(path.startswith(prefixes) for path in paths):
        return True
    return bool(choices) and all(_begins_with(each, prefixes) for each in choices)


def services_of(setting: Section | list[Section] | None) -> list[Section]:
    """Return the services in a value of `forward_auth`, which is one mapping or a list."""
    return [] if setting is None else [setting] if isinstance(setting, dict) else setting


def in_a_row(*settings: Section | list[Section] | None) -> Section | list[Section]:
    """Return a new value of `forward_auth` that asks the services of all `settings`. The last `user` counts."""
    found: list[Section] = []
    for service in (service for setting in settings for service in services_of(setting)):
        if [service] == found[-1:]:
            continue
        if "user" in service:
            found = [{key: each[key] for key in each if key != "user"} for each in found]
        found.append(service)
    return found[0] if len(found) == 1 else found
