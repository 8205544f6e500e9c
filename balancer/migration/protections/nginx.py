"""The destinations of nginx, and its protections: logins, address lists, internal locations and refusals."""

import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from balancer.migration.nginx.blocks import Directive, Scope, host_and_port, read
from balancer.migration.nginx.directives import inside
from balancer.migration.plan import Place, Plan
from balancer.migration.protections.nginx_destinations import destinations, server_of
from balancer.migration.protections.probes import (
    AllOf,
    AnyOf,
    Condition,
    Destination,
    Not,
    Protection,
    Subject,
    clients,
    one_of,
    pattern,
    prefix,
)
from balancer.migration.source_files import SourceFiles
from balancer.migration.variables import Environment

_LOGINS: Final = ("auth_basic", "auth_request", "auth_jwt", "auth_oidc", "auth_pam", "auth_ldap", "auth_digest")
_REFUSALS: Final = ("401", "403", "404", "405", "410", "444")
_SUBJECTS: Final[dict[str, Subject]] = {
    "$request_method": "method",
    "$uri": "path",
    "$request_uri": "path",
    "$host": "host",
}


class _Location(Struct):
    block: Directive
    modifier: str
    path: str
    condition: Condition

    def may_beat(self, other: _Location, *, is_earlier: bool) -> bool:
        """Whether nginx may prefer this location for a path that both match."""
        if "=" in (self.modifier, other.modifier):
            return self.modifier == "="
        if other.modifier.startswith("~"):
            has_nested = any(each.name == "location" for each in self.block.block or ())
            return is_earlier if self.modifier.startswith("~") else self.modifier == "^~" or has_nested
        if self.modifier.startswith("~"):
            return other.modifier != "^~"
        return len(self.path) > len(other.path)


def expectations(files: SourceFiles, environment: Environment) -> Iterator[Protection | Destination]:
    top = Scope(read(files, Plan("nginx"), environment))
    for outer in [top, *(Scope(each.block or []) for each in top.own("http", "stream"))]:
        servers = [Scope(each.block or [], outer) for each in outer.own("server")]
        for server, (site, rivals) in zip(servers, _sites(servers), strict=True):
            for each in server.all("ssl_verify_client"):
                if each.args == ["on"]:
                    yield Protection(each.place, site, one_of("scheme", ["https", "tls"]), rivals)
            yield from _block(server, site, True, rivals, None)


def _sites(servers: list[Scope]) -> Iterator[tuple[Condition, Condition]]:
    """Yield for each server its requests, and those that another server may take."""
    listens = [_listens(server) for server in servers]
    defaults: dict[str, int] = {}
    for index, binds in enumerate(listens):
        for bind, words in binds.items():
            if bind not in defaults or {"default", "default_server"} & set(words):
                defaults[bind] = index
    names = [
        [name for each in server.own("server_name") for name in each.args if name not in ("", "_")]
        for server in servers
    ]
    named = [AllOf([AnyOf([*map(_host, own)]), _bound(binds)]) for own, binds in zip(names, listens, strict=True)]
    taken: dict[str, set[str]] = defaultdict(set)  # the names of earlier servers, by address
    for index, binds in enumerate(listens):
        default = _bound({bind: words for bind, words in binds.items() if defaults[bind] == index})
        exact = [name for name in names[index] if re.fullmatch(r"\w[\w.-]*", name)]
        wins = one_of("host", [name for name in exact if not any(name.lower() in taken[bind] for bind in binds)])
        for bind in binds:
            taken[bind].update(map(str.lower, names[index]))
        others = AnyOf([*named[:index], *named[index + 1 :]])
        yield AnyOf([named[index], default]), AllOf([Not(wins), others])


def _listens(server: Scope) -> dict[str, list[str]]:
    lines = [each.args for each in server.own("listen") if each.args] or [["80"]]
    return {":".join(filter(None, host_and_port(words[0]))): words for words in lines if "quic" not in words}


def _bound(listens: dict[str, list[str]]) -> Condition:
    udp = one_of("scheme", ["udp"])
    return AnyOf(
        [AllOf([one_of("bind", [bind]), udp if "udp" in words else Not(udp)]) for bind, words in listens.items()]
    )


def _host(name: str) -> Condition:
    if name.startswith("~"):
        return pattern("host", name[1:])
    return one_of("host", [name[1:], f"*{name}"] if name.startswith(".") else [name])


def _location(block: Directive) -> _Location:
    text = " ".join(block.args)
    modifier = next(each for each in ("=", "^~", "~*", "~", "") if text.startswith(each))
    path = text.removeprefix(modifier).strip()
    if modifier.startswith("~"):
        return _Location(block, modifier, path, pattern("path", path, ignore_case=modifier == "~*"))
    return _Location(
        block, modifier, path, pattern("path", f"^{re.escape(path)}$") if modifier == "=" else prefix(path)
    )


def _block(
    scope: Scope, site: Condition, paths: Condition, rivals: Condition, location: Directive | None
) -> Iterator[Protection | Destination]:
    """Yield the protections of a server or a `location`, and those of the locations in it."""
    children = [_location(each) for each in scope.own("location") if not each.args[0].startswith("@")]
    nested = AnyOf([each.condition for each in children])
    has_root = any(each.path == "/" and each.modifier in ("", "^~") for each in children)
    detours = AnyOf([_detour(each) for each in scope.directives])
    for line, status, refuses in _refusals(scope):
        # A page for the error may come from a backend or a file. A login stays visible in any case.
        has_page = status != "401" and any(
            status in each.args[:-1] and _is_jump(each) for each in scope.all("error_page")
        )
        is_early = line.name in ("if", "return")  # these run in their order, and before the checks
        is_first = location is None and is_early  # nginx has not chosen a location yet
        if location is None and has_root and not is_early:
            continue
        earlier = detours.parts[: scope.directives.index(line)] if is_early else detours.parts
        place = line.place
        if location is not None:
            place = replace(place, text=f"{place.text} ({location.place.text})")
        others = AnyOf([has_page, *earlier, False if is_first else nested, rivals])
        indexes = () if is_early or line.name == "internal" else _indexes(scope)
        yield Protection(place, site, AllOf([paths, refuses]), others, indexes=indexes)
    if location is not None or not has_root:
        start = Place("", 0) if location is None else location.place
        entering = AllOf([paths, _entrances(scope)])
        yield from destinations(scope, Protection(start, site, entering, AnyOf([*_ended(scope), nested, rivals])))
    if location is None:
        rivals = AnyOf([detours, rivals])
    for index, child in enumerate(children):
        better = [
            each.condition
            for at, each in enumerate(children)
            if at != index and each.may_beat(child, is_earlier=at < index)
        ]
        inner = Scope(child.block.block or [], scope)
        yield from _block(inner, site, AllOf([paths, child.condition]), AnyOf([*better, rivals]), child.block)


def _indexes(scope: Scope) -> tuple[str, ...]:
    """Return the index files for which nginx searches a location. It does not if `try_files` names them."""
    names = [name for each in scope.all("index") for name in each.args] or ["index.html"]
    tried = " ".join(word for each in _tries(scope) for word in each.args[:-1])
    return tuple(name for name in names if name not in tried)


def _tries(scope: Scope) -> list[Directive]:
    return [each for each in inside(server_of(scope).directives) if each.name == "try_files" and each.args]


def _entrances(scope: Scope) -> Condition:
    """Only the last pages of `try_files` count for an internal location, such as that of a front controller."""
    if not scope.all("internal"):
        return True
    pages = [re.split(r"[?$]", each.args[-1])[0] for each in _tries(scope)]
    return one_of("path", [page for page in pages if page.endswith(".php")])


def _ended(scope: Scope | None) -> Iterator[Condition]:
    """Yield the requests that a block or those around it may answer or send elsewhere, before the content."""
    while scope is not None:
        for line in scope.own("return", "rewrite", "if"):
            if line.name == "return":
                yield True
            elif line.name == "rewrite":
                yield "break" not in line.args and _detour(line)
            elif not re.fullmatch(r"\$(?:http_(?!host)|cookie_|arg_)\w+", line.args[0]):  # some visitors pass these
                yield _tested(line.args)
        scope = scope.outer


def _is_jump(error_page: Directive) -> bool:
    return any(word.startswith("=") for word in error_page.args) or not error_page.args[-1].endswith("html")


def _detour(line: Directive) -> Condition:
    """Return the requests that `line` answers or sends elsewhere, before nginx checks the access."""
    if line.name == "rewrite" and line.args:
        return pattern("path", line.args[0])
    if line.name == "if":
        return AllOf([_tested(line.args), AnyOf([_detour(each) for each in line.block or ()])])
    status = "".join(line.args[:1])
    return line.name == "break" or (line.name == "return" and status not in _REFUSALS and not status.startswith("30"))


def _tested(words: list[str]) -> Condition:
    is_absent = re.fullmatch(r"\$(?:http_(?!host)|cookie_|arg_)\w+", words[0])  # in each probe
    if is_absent and len(words) == 3 and words[1] in ("=", "!=") and "$" not in words[2]:
        return (words[2] == "") == (words[1] == "=")
    if len(words) != 3 or words[0] not in _SUBJECTS or re.search(r"\$[\w{]", words[2]):
        return None
    variable, operator, value = words
    regex = value if "~" in operator else f"^{re.escape(value)}$"
    test = pattern(_SUBJECTS[variable], regex, ignore_case="*" in operator)
    return Not(test) if operator.startswith("!") else test


def _refusals(scope: Scope) -> Iterator[tuple[Directive, str, Condition]]:
    """Yield the lines that refuse requests of a block, each with its status and its condition."""
    for line in scope.own("if", "return"):
        for each in inside([line]):
            if each.name == "return" and each.args and each.args[0] in _REFUSALS:
                yield line, each.args[0], True if each is line else _tested(line.args)
    for line in scope.own("internal"):
        yield line, "404", True
    if scope.own("return"):  # it comes before the checks
        return
    usual: Condition = True
    for line in scope.own("limit_except"):
        usual = one_of("method", [method.upper() for method in line.args])
        for _, status, refuses in _checks(Scope(line.block or [], scope)):
            yield line, status, AllOf([Not(usual), refuses])
    for line, status, refuses in _checks(scope):
        yield line, status, AllOf([usual, refuses])


def _checks(scope: Scope) -> Iterator[tuple[Directive, str, Condition]]:
    rules = [each for each in scope.all("allow", "deny") if each.args]
    allowed: list[Condition] = []
    denied: list[Condition] = []
    for name, group in groupby(rules, key=lambda each: each.name):
        networks = [each.args[0] for each in group]
        listed = True if "all" in networks else clients(networks)
        if name == "allow":
            allowed.append(listed)
        else:
            denied.append(AllOf([listed, Not(AnyOf([*allowed]))]))
    if denied:
        yield [each for each in rules if each.name == "deny"][-1], "403", AnyOf(denied)
    needs_login = Not(AnyOf(allowed)) if scope.value("satisfy") == "any" else True
    for line in filter(None, map(scope.one, _LOGINS)):
        if line.args != ["off"]:
            yield line, "401", None if "$" in "".join(line.args) else needs_login
