"""Reads the files of nginx into blocks of directives. Each include is replaced by the content of its files."""

import os
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import crossplane  # type: ignore[import-untyped]
from msgspec import Struct

from balancer.migration.plan import Loss, MigrationError, Place, Plan
from balancer.migration.source_files import SourceFiles, refuse_template
from balancer.migration.variables import REFERENCE, Environment, has_reference, stand_in
from balancer.migration.words import flag, tracked, unused, use
from balancer.transport.tls.memory_file import memory_file

_DEPTH_MAX: Final = 20  # the maximum depth of nested includes and blocks
_ESCAPE: Final = re.compile(r"\\([nrt\\\"'])")
_CHARACTERS: Final = {"n": "\n", "r": "\r", "t": "\t"}  # all other escaped characters stand for themselves
_TEMPLATE: Final = re.compile(r"\$\{([A-Z][A-Z0-9_]*)\}|\$([A-Z][A-Z0-9_]{2,})")
# These files come with nginx. If one of them is missing, the import knows its usual content.
_KNOWN_INCLUDES: Final = re.compile(
    r"(^|/)((fastcgi|uwsgi|scgi|proxy)_params|fastcgi(-php|_params)?\.conf|modules(-enabled)?/[^/]*)$"
)
# A missing file may have rules that refuse clients, unless its name shows another purpose.
_LOGIN_FILE: Final = re.compile(r"(?<![a-z])(auth|login|sso|allow|acl|whitelist|restrict|protect)", re.IGNORECASE)
_OTHER_FILE: Final = re.compile(
    "ssl|tls|dhparam|proxy|php|cgi|gzip|brotli|compress|cache|expires|header|mime|log|letsencrypt|acme|certbot|cors|error"
    "|cloudflare|real_?ip|upstream|websocket|map|timeout|param",
    re.IGNORECASE,
)
MISSING_LOGIN: Final = "auth_include"
"""A directive with this name marks an included file that is missing. That file may contain access restrictions."""
UNUSED_WORDS: Final = "unused_words"
"""A directive with this name marks a block with unused words that may restrict access. Its argument is the reason."""

_ADDRESS: Final = re.compile(rf"(?:(\[[^\]]+\]|[^:]+):)?(\d+|{REFERENCE})$")
_WITH_WORDS: Final = ("alias", "error_page", "if", "limit_req_zone", "location", "map")
# crossplane joins `${NAME}` with the next word. So it gets other characters in place of these braces.
_BRACED: Final = re.compile(r"\$\{([^\s{};]*)\}")
_MASKED: Final = "$\ue003\\1\ue004"
_UNMASK: Final = str.maketrans("\ue003\ue004", "{}")
_NEEDLESS_BRACES: Final = re.compile(r"\$\{([a-z]\w*)\}(?!\w|\$\{?[A-Z])")
_COMMENT_OR_VARIABLE: Final = re.compile(rf"(?m)^[ \t]*#.*|{_TEMPLATE.pattern}")


class Directive(Struct):
    """A directive. `block` has the directives in its braces, or is None if it has no braces.

    `is_read`: the reader has needed the directive, even if it could use none of its words. `is_dismissed`: the reader
    has found a place where nginx ignores the directive, for example behind `return`.
    """

    name: str
    args: list[str]
    place: Place
    block: list[Directive] | None = None
    is_read: bool = False
    is_dismissed: bool = False

    @property
    def was_read(self) -> bool:
        return self.is_read or len(unused(self.args)) < len(self.args) or (not self.args and self.block is None)


class Scope:
    """The directives of a block, and the directives that it inherits. If it is a location, `path` is its prefix."""

    __slots__ = ("by_name", "directives", "outer", "path")

    def __init__(self, directives: list[Directive], outer: Scope | None = None, path: str = "") -> None:
        self.directives = directives
        # An index of the directives, because large files need many searches.
        self.by_name: dict[str, list[Directive]] = {}
        for each in directives:
            self.by_name.setdefault(each.name, []).append(each)
        self.outer = outer
        self.path = path

    def own(self, *names: str) -> list[Directive]:
        """Return the directives of this block with one of `names`. Inherited directives are not included."""
        found = [self.by_name[name] for name in dict.fromkeys(names) if name in self.by_name]
        if len(found) < 2:
            return [*found[0]] if found else []
        return [each for each in self.directives if each.name in names]

    def all(self, *names: str) -> list[Directive]:
        """Return the block's own directives with one of `names`. If it has none, return the inherited directives."""
        return self.own(*names) or ([] if self.outer is None else self.outer.all(*names))

    def one(self, name: str) -> Directive | None:
        return next(iter(self.all(name)), None)

    def value(self, name: str) -> str:
        """Return the first word of a directive, and mark it as used. Returns "" if there is none."""
        return use(*self._first(name))

    def choice(self, name: str, *known: str) -> str:
        """Return the first word of a directive if it is one of `known`, and mark it. Otherwise return ""."""
        return flag(self._first(name), *known)

    def is_on(self, name: str) -> bool:
        return self.choice(name, "on", "off") == "on"

    def parsed[Value](self, name: str, parse: Callable[[str], Value | None]) -> Value | None:
        """Parse the first word of a directive. The word stays unused if `parse` returns None."""
        return next((_used(word, parse(word)) for word in self._first(name)), None)

    def _first(self, name: str) -> list[str]:
        found = self.one(name)
        if found is None:
            return []
        found.is_read = True
        return found.args[:1]


def parsed_option[Value](words: Iterable[str], name: str, parse: Callable[[str], Value | None]) -> Value | None:
    """Parse the value of the word `NAME=VALUE`. The word stays unused if `parse` returns None."""
    return next((_used(word, parse(word.partition("=")[2])) for word in words if word.startswith(f"{name}=")), None)


def number(words: Iterable[str], name: str) -> int | None:
    return parsed_option(words, name, whole_number)


def whole_number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() else None


def _used[Value](word: str, value: Value | None) -> Value | None:
    if value is not None:
        use(word)
    return value


def read(files: SourceFiles, plan: Plan, environment: Environment) -> list[Directive]:
    """Return the directives of the main file, with each include replaced by its content. Raises MigrationError."""
    return _Reader(files, plan, environment).file(files.main)


class _Reader:
    def __init__(self, files: SourceFiles, plan: Plan, environment: Environment) -> None:
        self._files = files
        self._plan = plan
        self._environment = environment

    def file(self, path: str, around: tuple[str, ...] = ()) -> list[Directive]:
        """Return the directives of a file.

        `around` is the chain of files that include this file. If the file is in this chain, it includes itself, and the
        result is empty.
        """
        if path in around:
            return []
        name = self._files.name(path)
        text = self._files.read(path)
        refuse_template(text, name)
        text = _COMMENT_OR_VARIABLE.sub(self._literal, text)
        return list(self._directives(_parsed(text, name), name, (*around, path)))

    def _literal(self, found: re.Match[str]) -> str:
        """Insert a value before the text is parsed, as `envsubst` does. It may be several words or directives."""
        name = found[1] or found[2]
        return self._environment.copy(name, "") if name and self._environment.is_literal(name) else found[0]

    def _directives(self, found: list[dict[str, Any]], name: str, around: tuple[str, ...]) -> Iterator[Directive]:
        if len(around) > _DEPTH_MAX:
            raise MigrationError(f"{name}: blocks or includes are nested more than {_DEPTH_MAX} times")
        for each in found:
            if each["directive"] == "#":  # crossplane reports a comment between two parameters as a directive
                continue
            each["directive"] = each["directive"].translate(_UNMASK)
            words = [word.translate(_UNMASK) for word in each["args"]]
            args = tracked(map(self._filled, words))
            shown = re.sub(r"\s+", " ", " ".join([each["directive"], *words]))
            place = Place(name, each["line"], shown if len(shown) <= 80 else shown[:77] + "...")
            if not args and each["directive"] in _WITH_WORDS:
                raise MigrationError(f"{name}:{place.line}: `{shown}` needs at least one parameter")
            if each["directive"] == "include":
                yield from self._include(args[0] if args else "", place, around)
                continue
            block = each.get("block")
            inner = None if block is None else list(self._directives(block, name, (*around, each["directive"])))
            yield Directive(each["directive"], args, place, inner)

    def _include(self, pattern: str, place: Place, around: tuple[str, ...]) -> Iterator[Directive]:
        if pattern.endswith("mime.types"):
            return
        is_one = not any(sign in pattern for sign in "*?[")
        found = self._files.included(pattern, optional=_KNOWN_INCLUDES.search(pattern) is not None)
        for path in found:
            try:
                yield from self.file(path, around)
            # The pattern may also match files that are no nginx configuration.
            except MigrationError as error:
                self._plan.omit(place, f"this file is left out: {error}", Loss.BROKEN)
                self._files.unread[path] = str(error)
                yield from _missing(path, place, is_one=is_one)
        if not found and pattern.endswith("proxy_params"):
            yield Directive("proxy_set_header", ["Host", "$host"], place)
            yield Directive("proxy_set_header", ["X-Real-IP", "$remote_addr"], place)
            yield Directive("proxy_set_header", ["X-Forwarded-For", "$proxy_add_x_forwarded_for"], place)
        if found or _KNOWN_INCLUDES.search(pattern):
            return
        directives = _missing(pattern, place, is_one=is_one)
        yield from directives
        if self._files.exists_outside(pattern):
            self._plan.omit(place, "the file is in a foreign folder; import again with --allow-dir", Loss.TASK)
        elif not directives and (is_one or not self._files.has_folder(pattern)):
            self._plan.omit(place, "there is no such file; add it, and import again", Loss.TASK)
        elif not directives:
            self._plan.skip(place.text, "no file on this machine matches")

    def _filled(self, text: str) -> str:
        """Replace escapes, and the variables in capitals that `envsubst` replaces in templates."""
        text = _ESCAPE.sub(lambda found: _CHARACTERS.get(found[1], found[1]), text)
        text = _NEEDLESS_BRACES.sub(r"$\1", text)  # so the readers know one spelling
        return _TEMPLATE.sub(
            lambda found: self._environment.reference(found[1] or found[2], stand_in=stand_in(found[1] or found[2])),
            text,
        )


def _missing(path: str, place: Place, *, is_one: bool) -> list[Directive]:
    """Return a placeholder directive if a missing included file may restrict access. Otherwise return an empty list.

    `is_one` means that the include names a single file, and not a pattern. It is normal for a pattern to match no file.
    """
    name = "/".join(path.rsplit("/", 2)[-2:])
    may_protect = _LOGIN_FILE.search(name) is not None or (is_one and _OTHER_FILE.search(name) is None)
    return [Directive(MISSING_LOGIN, [path], place)] if may_protect else []


def _parsed(text: str, name: str) -> list[dict[str, Any]]:
    masked = _BRACED.sub(_MASKED, text)
    with memory_file(masked.encode("utf-8")) as path:  # crossplane reads only files in UTF-8
        payload = crossplane.parse(path, single=True, check_ctx=False, check_args=False)
    if payload["errors"]:
        error = payload["errors"][0]
        reason = re.sub(r" in .*?(:\d+)?$", "", str(error["error"]))
        raise MigrationError(f"{name}:{error['line'] or 1}: {reason or 'this is no configuration of nginx'}")
    parsed: list[dict[str, Any]] = payload["config"][0]["parsed"]
    return parsed


def host_and_port(text: str) -> tuple[str, str]:
    """Return the host and the port of a `listen` directive. For a Unix socket, the port is ""."""
    if text.startswith("unix:"):
        return text, ""
    found = _ADDRESS.match(text)
    host, port = (text, "80") if found is None else (found[1] or "0.0.0.0", found[2])
    return {"*": "0.0.0.0", "localhost": "127.0.0.1"}.get(host, host), port


def located(path: str, folder: str) -> str:
    """Return the complete path of a file. Relative paths start from `folder`, the folder of nginx."""
    return path if os.path.isabs(path) or path.startswith("$") or has_reference(path) else os.path.join(folder, path)
