"""Checks of routes: names, actions, conditions, header changes, and whether each route can get requests."""

import re
from collections.abc import Collection, Iterator

from balancer.config.checks.cors import cors
from balancer.config.checks.files import FOR_BACKENDS, check_files
from balancer.config.checks.foreign_variables import hint
from balancer.config.checks.headers import edits, nearest, own_field, same_name, values
from balancer.config.checks.lost_guards import SWITCH_OFF, bypassed_rules
from balancer.config.checks.match import captures, check_match, conditions_fit
from balancer.config.checks.queue import check_priority
from balancer.config.checks.resilience import written
from balancer.config.checks.rewrite import check_rewrite
from balancer.config.checks.split import check_split
from balancer.config.checks.unknown_pool import no_such_pool, pool_names
from balancer.config.checks.unreachable_routes import first_covers, valid_matches
from balancer.config.model.value_names import PLACEHOLDER, is_known, named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.pools import Pool
from balancer.config.schema.routes import ACTIONS, Redirect, Respond, Route
from balancer.config.schema.scalars import is_off, shown
from balancer.config.schema.tcp_pools import pools_of
from balancer.errors import Problem

_EXAMPLES = {"scheme": "https", "path": "/", "target": "/", "query": ""}
_TARGET = re.compile(r"/|https?://[^/]", re.ASCII | re.IGNORECASE)
_SAME_URL = re.compile(r"(?:https|\{scheme\})://\{host\}(:[0-9]+)?\{path\}(?:\{query\})?", re.IGNORECASE)
_INSTEAD = "write redirect_to_https: true in the listener for http, and remove this route"
_NAMES_MAX = 3  # a message lists the names of at most this number of routes
_NO_BODY = (204, 205, 304)  # the statuses without a body (RFC 9110 sections 15.3.5, 15.3.6 and 15.4.5)
_OWN_ANSWER_FIELDS = {"content-type": "write content_type instead", "date": "the balancer sets it"}


def check_routes(file: File, source: Source) -> Iterator[Problem]:
    pools = pool_names(source)
    first: dict[str, int] = {}
    for index, route in enumerate(file.routes):
        place: Path = ("routes", index)
        other = first.setdefault(route.name, index)
        if other != index:
            line = source.line(("routes", other), seen_from=place)
            yield source.problem(
                (*place, "name"), f"there is a route {shown(route.name)} in {line}; rename one of the two"
            )
        groups = captures(route.match, file.conditions)
        yield from _action(route, place, pools, source, groups)
        yield from check_split(route, (*place, "split"), file, source, groups)
        yield from check_files(route, place, file.pools, source)
        yield from _mirror_protocols(route, (*place, "mirror"), file, source)
        yield from _timeout(route, place, file, source)
        yield from check_priority(route, place, file.pools, source, groups)
        yield from check_match(route.match, (*place, "match"), source, file)
        yield from edits(route.headers, (*place, "headers"), source, groups)
        yield from cors(route, place, source)
        yield from check_rewrite(route, (*place, "rewrite"), source, groups)
    looping = _looping(file)
    for index in looping:
        message = f"a request by https is redirected to its own URL, without end; {_INSTEAD}"
        yield source.problem(("routes", index, "redirect", "to"), message, warning=True)
    if conditions_fit(file):
        yield from _unreachable(file, source, looping)


def _action(
    route: Route, place: Path, pools: Collection[str] | None, source: Source, groups: Collection[str]
) -> Iterator[Problem]:
    keys = source.names(place)
    given = [key for key in ACTIONS if key in keys]
    if "files" in given and "pool" in given:
        given.remove("pool")  # `pool` is allowed beside `files`: the pool gets the requests for which there is no file
    if not given and not source.damaged(place):
        yield source.problem(place, "the route has no action; add one of pool, split, redirect, respond and files")
    for key in given[1:]:
        yield source.problem((*place, key, KEY), f"{key} is a second action beside {given[0]}; keep one of the two")
    if route.pool is not None:
        yield from _pool_name(route.pool, (*place, "pool"), pools, source)
    if route.fallback is not None:
        yield from _fallback(route, place, pools, source)
    yield from _mirrors(route, (*place, "mirror"), pools, source)
    if route.redirect is not None:
        yield from _redirect(route.redirect, (*place, "redirect"), source, groups)
    if route.respond is not None:
        yield from _respond(route.respond, (*place, "respond"), source, groups)
    if given[:1] in (["redirect"], ["respond"]):
        for path in (*FOR_BACKENDS, ("rewrite",), ("mirror",)):
            if source.given((*place, *path)):
                message = f"has no effect: {given[0]} sends nothing upstream; remove it"
                yield source.problem((*place, *path), message, warning=True)


def _timeout(route: Route, place: Path, file: File, source: Source) -> Iterator[Problem]:
    """Warn if the timeout of a route leaves no time for a second attempt.

    The timeout of a single attempt comes from the route, or else from the pool. The default of `first_byte` causes no
    warning, because the user did not choose it.
    """
    limit = route.timeout
    if limit is None or source.damaged((*place, "timeout")):
        return
    own = [route.pool or ""] if route.split is None else route.split.pools
    for name in dict.fromkeys(own):
        pool = file.pools.get(name)
        spot: Path = ("pools", name, "timeouts")
        if pool is None or source.damaged(spot):
            continue
        for key in ("connect", "attempt", "first_byte"):
            here = source.given((*place, "timeouts", key))
            if key == "first_byte" and not here and not source.given((*spot, key)):
                yield from _no_longer(limit, pool, (*place, "timeout"), source)
                continue
            seconds = getattr(route.timeouts if here else pool.timeouts, key)
            if seconds is not None and seconds >= limit:
                owner = "the route itself" if here else f"pool {shown(name)}"
                yield source.problem(
                    (*place, "timeout"),
                    f"is not above timeouts.{key} ({written(seconds)}) of {owner}, so there "
                    "is no time for a second attempt; make this timeout longer, or that one shorter",
                    warning=True,
                )


def _no_longer(limit: float, pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    """Warn if the default of `first_byte` would end a slow response before the route's `timeout` is reached."""
    default = pool.timeouts.first_byte
    # A slow request gets at most two attempts: the balancer stops after timeouts at two working backends.
    attempts = 1 if pool.retry is None else min(pool.retry.attempts or 2, 2)
    if default is not None and limit > default * attempts:
        yield source.problem(
            place,
            f"a response that has not begun after {written(default)} fails in any case (timeouts.first_byte); for "
            f"slow responses add `timeouts: {{first_byte: {written(limit)}}}`, or write {written(default)} there to "
            "keep this limit",
            warning=True,
        )


def _pool_name(name: str, place: Path, pools: Collection[str] | None, source: Source) -> Iterator[Problem]:
    if pools is not None and name not in pools:
        yield source.problem(place, no_such_pool(name, pools))


def _fallback(route: Route, place: Path, pools: Collection[str] | None, source: Source) -> Iterator[Problem]:
    """Report a fallback that is the route's own pool. With `split`, either pool is allowed as the fallback."""
    name = route.fallback or ""
    yield from _pool_name(name, (*place, "fallback"), pools, source)
    own = set(route.split.pools) if route.split is not None else {route.pool}
    if own == {name}:
        yield source.problem(
            (*place, "fallback"), f"{shown(name)} is the route's own pool; name another one, or remove it"
        )


def _mirrors(route: Route, place: Path, pools: Collection[str] | None, source: Source) -> Iterator[Problem]:
    own = pools_of(route)
    for index, mirror in enumerate(route.mirror):
        spot = (*place, index, "pool")
        if is_off(mirror.pool) and mirror.pool not in (pools or ()):
            yield source.problem(spot, "a route has no mirror by default; remove the key")
        elif mirror.pool in own:
            message = f"{shown(mirror.pool)} answers the clients of this route, so copies would slow them down"
            yield source.problem(spot, f"{message}; name another pool")
        else:
            yield from _pool_name(mirror.pool, spot, pools, source)


def _mirror_protocols(route: Route, place: Path, file: File, source: Source) -> Iterator[Problem]:
    for index, mirror in enumerate(route.mirror):
        if mirror.pool in file.pools and file.pools[mirror.pool].fastcgi is not None:
            yield source.problem((*place, index, "pool"), f"{shown(mirror.pool)} speaks FastCGI; a mirror needs HTTP")


def _redirect(redirect: Redirect, place: Path, source: Source, captures: Collection[str]) -> Iterator[Problem]:
    wrong = [name for name in named(redirect.to) if not is_known(name, captures)]
    foreign = hint(source.written((*place, "to")))
    for name in wrong:
        yield source.problem(
            (*place, "to"), foreign or f"{shown('{' + name + '}')} is unknown; {nearest(name, captures)}"
        )
    if wrong:
        return
    filled = PLACEHOLDER.sub(lambda found: _EXAMPLES.get(found["name"], "x"), redirect.to)
    if redirect.to.startswith("{map."):  # check_tables checks the possible targets
        filled = "/" + filled
    if "{" in filled or "}" in filled:
        yield source.problem((*place, "to"), "has a { or } without its partner; write it as %7B or %7D")
    elif not _TARGET.match(filled):
        advice = "write a path such as /new, or a URL with http(s)://"
        yield source.problem((*place, "to"), foreign or f"{shown(redirect.to)} is no target; {advice}")
    elif any(char < "!" or char == "\x7f" for char in filled):
        yield source.problem((*place, "to"), "contains a space or a control character; write it percent-encoded")
    elif foreign:
        yield source.problem((*place, "to"), foreign, warning=True)


def _respond(respond: Respond, place: Path, source: Source, captures: Collection[str]) -> Iterator[Problem]:
    if respond.status in _NO_BODY and respond.body:
        yield source.problem(
            (*place, "body"), f"an answer with status {respond.status} has no body; remove it, or use another status"
        )
    for name in respond.headers:
        lowered = name.lower()
        if lowered in _OWN_ANSWER_FIELDS:
            yield source.problem((*place, "headers", name, KEY), f"{name}: {_OWN_ANSWER_FIELDS[lowered]}")
        else:
            yield from own_field(name, (*place, "headers", name, KEY), source)
    yield from same_name(list(respond.headers), (*place, "headers"), source)
    for name, value in respond.headers.items():
        yield from values(value, (*place, "headers", name), source, captures)


def _unreachable(file: File, source: Source, reported: list[int]) -> Iterator[Problem]:
    """Warn about routes that get no requests on any listener, because an earlier route matches all their requests.

    It is an error if these requests then skip an access rule.

    Each such earlier route causes one warning. Only enabled routes with valid conditions are compared. `reported` has
    the positions of earlier routes that already have another warning. These routes get no second warning, because the
    advice in their first warning also solves this problem.
    """
    matches = valid_matches(file, source)
    unsearched: list[str] = []
    shadows: dict[str, str] = {}
    reached: set[str] = set()
    whole: dict[str, str] | None = None
    for listener in file.listeners.values():
        if listener.served is None:
            if whole is None:
                whole = first_covers(matches, unsearched)
            served, found = [name for name, _ in matches], whole
        else:
            wanted = set(listener.served)
            part = [(name, match) for name, match in matches if name in wanted]
            served, found = [name for name, _ in part], first_covers(part, unsearched)
        reached.update(name for name in served if name not in found)
        shadows.update(found)
    places = {route.name: index for index, route in reversed(list(enumerate(file.routes)))}
    for name in (*shadows, *unsearched):
        source.note_shadowed(("routes", places[name]))
    idle: dict[str, list[str]] = {}
    for name in reversed(places):  # in the order of the file
        if name not in shadows or name in reached or shadows[name] == name:
            continue
        cover = file.routes[places[shadows[name]]]
        if keys := bypassed_rules(file.routes[places[name]], cover):
            own: Path = ("routes", places[name])
            order = _order_of_files(source, ("routes", places[cover.name]), own)
            message = f"{shown(cover.name)} takes every request of {shown(name)} without its {keys}"
            yield source.problem(own, f"{message}; move this route above {shown(cover.name)}{order}; {SWITCH_OFF}")
        elif source.is_listener_pool(("routes", places[name])):
            message = f"gets no request, because the route {shown(shadows[name])} matches all; narrow its match"
            yield source.problem(("routes", places[name], "pool"), f"{message}, or remove one of the two", warning=True)
        else:
            idle.setdefault(shadows[name], []).append(name)
    for first, names in idle.items():
        if places[first] in reported:
            continue
        place: Path = ("routes", places[first])
        message = _takes_all(file.routes[places[first]], names)
        yield source.problem(
            place, message + _order_of_files(source, place, ("routes", places[names[0]])), warning=True
        )


def _order_of_files(source: Source, above: Path, below: Path) -> str:
    """Return advice on how to put the route at `below` before the route at `above`, which is in another file."""
    main, first, second = source.files[0], source.file(above), source.file(below)
    if first == second:
        return ""
    if first == main:
        return "; routes of included files come first if `include` is above `routes`"
    if second == main:
        return f"; routes of {main} come first if `include` is below `routes`"
    return "; routes of included files come in the order of `include`, and by the names of the files within a pattern"


def _takes_all(route: Route, names: list[str]) -> str:
    listed = ", ".join(shown(name) for name in names[:_NAMES_MAX])
    if len(names) > _NAMES_MAX:
        listed += f" and {len(names) - _NAMES_MAX:,} more"
    them = "it" if len(names) == 1 else "them"
    cover = shown(route.name)
    hint = f"unless this is meant, put {cover} below {them}, or narrow its match"
    if route.redirect is not None and route.redirect.to.startswith("https:"):
        hint = f"to redirect only requests by http, {_INSTEAD}"
    return f"{cover} takes every request of {listed}, so none reaches {them}; {hint}"


def _looping(file: File) -> list[int]:
    """Return the positions of routes that redirect clients of a TLS listener to the URL that they just requested."""
    secure = [listener for listener in file.listeners.values() if listener.tls is not None]
    found = []
    for index, route in enumerate(file.routes):
        same = _SAME_URL.fullmatch(route.redirect.to) if route.redirect is not None else None
        if same is not None and any(
            one.serves(route.name)
            and (same[1] is None or any((form.address or "").endswith(same[1]) for form in one.bind))
            for one in secure
        ):
            found.append(index)
    return found
