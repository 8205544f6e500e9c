"""Checks of the folders that routes serve."""

import re
from collections.abc import Iterator, Mapping

from balancer.config.checks.match import check_path_regex
from balancer.config.checks.unknown_pool import no_such_pool
from balancer.config.reading.source import Path, Source
from balancer.config.schema.pools import Pool
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.errors import Problem

_SCRIPT = re.compile(r"\.php(?:/|\Z)")
_EXTENSION = re.compile(r"\.[\w-]+").fullmatch
FOR_BACKENDS: tuple[Path, ...] = (
    ("timeout",),
    ("timeouts",),
    ("priority",),
    ("max_body",),
    ("fallback",),
    ("cache",),
    ("retry_non_idempotent",),
    ("hedge",),
    ("upgrades",),
    ("rewrite_responses",),
    ("internal_files",),
    ("internal_deny",),
    ("headers", "request"),
)
"""Keys of a route that have an effect only for requests to backends."""


def check_files(route: Route, place: Path, pools: Mapping[str, Pool], source: Source) -> Iterator[Problem]:
    yield from _internal_deny(route, (*place, "internal_deny"), source)
    files = route.files
    if files is None:
        return
    spot = (*place, "files")
    if files.php is not None:
        yield from _php(files.php, (*spot, "php"), pools, source)
    for index, name in enumerate(files.index):
        where: Path = (*spot, "index", index) if source.given((*spot, "index", index)) else (*spot, "index")
        if "/" in name or not name:
            advice = "for one page that answers all paths without a file, use fallback_file"
            yield source.problem(where, f"{shown(name)} is not the name of a file in each folder; {advice}")
        elif name.endswith(".php") and files.php is None:
            yield source.problem(where, f"{shown(name)} is never used, because there is no `php` pool", warning=True)
    for index, name in enumerate(() if files.listing is None else files.listing.hide):
        if "/" in name:
            hide = (*spot, "listing", "hide")
            message = f"{shown(name)} is a path, and patterns match single names; write, for example, '*.log' or drafts"
            yield source.problem((*hide, index) if source.given((*hide, index)) else hide, message)
    extension = files.default_extension
    if extension is not None and _EXTENSION(extension) is None:
        right = f".{extension}" if _EXTENSION(f".{extension}") else ".html"
        yield source.problem((*spot, "default_extension"), f"{shown(extension)} is not an extension; write {right}")
    last = files.fallback_file
    if last is not None and last.endswith("/"):
        yield source.problem((*spot, "fallback_file"), f"is a folder; write the file, such as {last}index.html")
    elif last is not None and _SCRIPT.search(last) and files.php is None:
        yield source.problem(
            (*spot, "fallback_file"), "is a PHP script; add `php` with the pool that runs it (its source is never sent)"
        )
    if files.php is None and route.pool is None:
        for key in FOR_BACKENDS:
            if source.given((*place, *key)):
                message = (
                    "has no effect: nothing is sent to a backend; remove it, or add `pool` for paths without a file"
                )
                yield source.problem((*place, *key), message, warning=True)


def _php(name: str, place: Path, pools: Mapping[str, Pool], source: Source) -> Iterator[Problem]:
    pool = pools.get(name)
    if pool is not None:
        if pool.fastcgi is None and not source.damaged(("pools", name)):
            yield source.problem(place, f"pool {shown(name)} does not run PHP; add `fastcgi` to the pool")
    elif not source.damaged(("pools",)):
        yield source.problem(place, no_such_pool(name, pools))


def _internal_deny(route: Route, place: Path, source: Source) -> Iterator[Problem]:
    if route.internal_deny and not route.internal_files:
        yield source.problem(place, "has no effect without internal_files; remove it", warning=True)
    for index, pattern in enumerate(route.internal_deny):
        yield from check_path_regex(pattern, False, (*place, index) if source.given((*place, index)) else place, source)
