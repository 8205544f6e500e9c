"""The backends of Caddy, and its protections: logins, client certificates and refusals."""

import re
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from balancer.migration.caddy.blocks import Directive, inside, read
from balancer.migration.caddy.directives import NESTING, ordered
from balancer.migration.caddy.first_version import modernize
from balancer.migration.protections.probes import (
    AllOf,
    AnyOf,
    Condition,
    Destination,
    Not,
    Protection,
    backend_name,
    clients,
    one_of,
    overlaps,
    pattern,
)
from balancer.migration.source_files import SourceFiles
from balancer.migration.variables import Environment

_ADDRESS: Final = re.compile(r"(?:(https?)://)?(\[.*\]|[^:/]*)(?::(\d+))?(.*)")
_REFUSALS: Final = ("abort", "basic_auth", "basicauth", "forward_auth")
_CHANGES: Final = ("rewrite", "uri", "try_files", "method", "request_header")
_ANSWERS: Final = (*NESTING, "respond", "reverse_proxy", "php_fastcgi", "file_server")
_PRIVATE: Final = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 127.0.0.0/8 fd00::/8 ::1"


class _Step(Struct):
    """A directive with its matcher, or "". `paths` are those of the matcher, by which Caddy sorts."""

    line: Directive
    matcher: str
    paths: list[str]
    condition: Condition

    @property
    def removed_prefix(self) -> str:
        return self.matcher.rstrip("/*") if self.line.name == "handle_path" else ""


def expectations(files: SourceFiles, environment: Environment) -> Iterator[Protection | Destination]:
    options, blocks = read(files, environment)
    modernize(blocks)
    ports = {"http_port": "80", "https_port": "443"} | {each.name: each.args[0] for each in options if each.args}
    addresses = [(block, _rank(text), _address(text, ports)) for block in blocks for text in block.args]
    for (block, rank, site), places in zip(addresses, overlaps([site for _, _, site in addresses]), strict=True):
        near = (addresses[place] for place in places)
        others = [each for other, its_rank, each in near if other is not block and its_rank >= rank]
        for line in inside(block.block):
            if line.name == "mode" and line.args == ["require_and_verify"]:
                yield Protection(line.place, site, one_of("scheme", ["https"]), AnyOf(others))
        requests = Protection(block.place, site, True, AnyOf(others))
        yield from _block(block, requests, {}, "", ordered(options))
        way = (block.place, *(line.place for line in inside(block.block)))
        for line, reaching in _proxies(block, requests, {}, "", ordered(options)):
            names = [backend_name(word) for word in line.args if re.fullmatch(r"(\w+://)?[\w.-]*:\d+|unix//.*", word)]
            yield Destination(line.place, names, reaching, way)


def _address(text: str, ports: dict[str, str]) -> Condition:
    scheme, host, port, path = _ADDRESS.findall(text)[0]
    bind = one_of("bind", [f"*:{port or ports[(scheme or 'https') + '_port']}"])
    return AllOf([bind, one_of("host", [host]) if host else True, one_of("path", [path]) if path.strip("/") else True])


def _rank(address: str) -> int:
    host = _ADDRESS.findall(address)[0][1]
    if not host:
        return 0
    return 1 if "*" in host else 2


def _block(
    block: Directive, outer: Protection, matchers: dict[str, Directive], stripped: str, order: list[str]
) -> Iterator[Protection]:
    """`outer` has the conditions for reaching `block`, and `stripped` is the prefix that `handle_path` has removed."""
    matchers = matchers | {each.name: each for each in block.block if each.name.startswith("@")}
    steps = [_step(each, matchers, stripped) for each in block.block if each.name in order]
    for index, step in enumerate(steps):
        line = step.line
        if not _refuses(line) and line.name not in NESTING:
            continue
        rivals = [outer.rivals]
        # A change of the request matters only to conditions.
        relevant = (*_ANSWERS, *_CHANGES) if step.matcher or line.name in NESTING else _ANSWERS
        for other in _before(index, steps, block, order):
            if other.line.name in relevant and not _refuses(other.line):
                rivals.append(other.condition)
        protection = Protection(line.place, outer.site, AllOf([outer.refuses, step.condition]), AnyOf(rivals))
        if line.name in NESTING:
            yield from _block(line, protection, matchers, stripped + step.removed_prefix, order)
        else:
            yield protection


def _proxies(
    block: Directive, outer: Protection, matchers: dict[str, Directive], stripped: str, order: list[str]
) -> Iterator[tuple[Directive, Protection]]:
    """Yield the lines with backends, each with the requests that reach it. The arguments are those of `_block`."""
    matchers = matchers | {each.name: each for each in block.block if each.name.startswith("@")}
    decisive = {*_ANSWERS, *_CHANGES, "redir", "abort", "error"}.intersection(order)
    steps = [_step(each, matchers, stripped) for each in block.block if each.name in decisive]
    for index, step in enumerate(steps):
        line = step.line
        rivals = [outer.rivals, *(each.condition for each in _before(index, steps, block, order))]
        requests = Protection(line.place, outer.site, AllOf([outer.refuses, step.condition]), AnyOf(rivals))
        if line.name in NESTING:
            yield from _proxies(line, requests, matchers, stripped + step.removed_prefix, order)
        elif line.name in ("reverse_proxy", "php_fastcgi"):
            yield line, requests


def _before(index: int, steps: list[_Step], block: Directive, order: list[str]) -> list[_Step]:
    """Return the steps that Caddy may run before the one at `index`."""
    if block.name == "route":
        return steps[:index]
    others = [(at, other) for at, other in enumerate(steps) if at != index]
    return [other for at, other in others if _may_precede(other, steps[index], order, is_earlier=at < index)]


def _refuses(line: Directive) -> bool:
    return line.name in _REFUSALS or (
        line.name in ("respond", "error") and any(re.fullmatch("40[1345]", each) for each in line.args)
    )


def _may_precede(one: _Step, other: _Step, order: list[str], *, is_earlier: bool) -> bool:
    first, second = (order.index(each.line.name.replace("handle_path", "handle")) for each in (one, other))
    if first != second:
        return first < second
    if bool(one.matcher) != bool(other.matcher):
        return bool(one.matcher)
    return is_earlier or any(len(mine) >= len(theirs) - 1 for mine in one.paths for theirs in other.paths)


def _step(line: Directive, matchers: dict[str, Directive], stripped: str) -> _Step:
    word = "".join(line.args[:1])
    has_target_only = line.name == "try_files" or (line.name == "rewrite" and len(line.args) == 1)
    if has_target_only or not word.startswith(("/", "@")):
        return _Step(line, "", [], True)
    if word.startswith("@") and word not in matchers:
        return _Step(line, word, [], None)
    tests = matchers[word].inner if word in matchers else [Directive("path", [word], line.place)]
    paths = [path for each in tests if each.name == "path" for path in each.args]
    return _Step(line, word, paths, _matcher(tests, stripped))


def _matcher(lines: list[Directive], stripped: str) -> Condition:
    """Lines of one kind are alternatives, except for `not`."""
    kinds: dict[str, list[Condition]] = {}
    for index, line in enumerate(lines):
        kinds.setdefault(f"not {index}" if line.name == "not" else line.name, []).append(_test(line, stripped))
    return AllOf([AnyOf(each) for each in kinds.values()])


def _test(line: Directive, stripped: str) -> Condition:
    match line.name:
        case "not":
            return Not(_matcher(line.inner, stripped))
        case "path":
            return one_of("path", [stripped + each for each in line.args], ignore_case=True)
        case "path_regexp" if line.args and not stripped:
            return pattern("path", line.args[-1])
        case "host":
            return one_of("host", line.args)
        case "method":
            return one_of("method", line.args)
        case "remote_ip" | "client_ip":
            return clients(" ".join(line.args).replace("private_ranges", _PRIVATE).split())
        case "header" if len(line.args) == 2 and line.args[0].lower() != "host":
            return False
    return None
