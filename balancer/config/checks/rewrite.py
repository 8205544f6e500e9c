"""Checks of `rewrite`: its prefix, its pattern, and the groups in its new path."""

from collections.abc import Collection, Iterator

from balancer.config.checks.match import check_path_regex
from balancer.config.guarded_paths.probes import below_prefix
from balancer.config.model.value_names import function_values, named
from balancer.config.reading.source import Path, Source
from balancer.config.schema.path_pattern import Groups, PatternError
from balancer.config.schema.routes import Rewrite, Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem


def check_rewrite(route: Route, place: Path, source: Source, groups: Collection[str]) -> Iterator[Problem]:
    """`groups` are those of the route's `path_regex`."""
    rewrite = route.rewrite
    if rewrite is None or source.damaged(place):
        return
    strip = rewrite.strip_prefix
    paths = [*route.match.path, *route.match.path_prefix]
    if strip is None and (rewrite.replace_prefix or (rewrite.to is None and rewrite.regex is None)):
        message = "is missing: prefix to remove; write, for example, strip_prefix: /api, or write the new path as `to`"
        yield source.problem(place, message, missing="strip_prefix")
    elif strip and paths and not any(below_prefix(strip, path) or below_prefix(path, strip) for path in paths):
        yield source.problem(
            (*place, "strip_prefix"),
            f"{shown(strip)} is no prefix of {shown(paths[0])}, which the route matches; correct one of the two",
            warning=True,
        )
    yield from _new_path(rewrite, place, source, groups)
    if function_values(rewrite.to):
        if route.python is None:
            yield source.problem((*place, "to"), "uses a value of a function; add `python` to the route")
        elif route.files is not None:  # its caches know only the client's path
            yield source.problem((*place, "to"), "a function cannot choose a path for `files`; use a pool")


def _new_path(rewrite: Rewrite, place: Path, source: Source, groups: Collection[str]) -> Iterator[Problem]:
    if rewrite.regex is not None:
        yield from check_path_regex(rewrite.regex, False, (*place, "regex"), source)
        if rewrite.to is None:
            yield source.problem(place, "is missing: new path; write, for example, to: /new/{1}", missing="to")
        try:
            groups = Groups(rewrite.regex).names
        except PatternError:  # reported above
            return
    elif rewrite.to is not None and rewrite.strip_prefix is not None:
        yield source.problem((*place, "to"), "replaces the whole path; remove strip_prefix, or add `regex`")
    known = ", ".join(f"{{{name}}}" for name in groups)
    advice = f"its groups are {known}" if groups else "write a group such as (.*) in `regex` or in match.path_regex"
    for name in named(rewrite.to or ""):
        if name not in groups and not name.startswith("python."):
            yield source.problem((*place, "to"), f"{{{name}}} is no group of the pattern; {advice}")
