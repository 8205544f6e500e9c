"""Brings the rules of all versions of HAProxy into the form of its current versions."""

import re
from typing import Final

from msgspec import Struct

from balancer.migration.haproxy.options import Options
from balancer.migration.haproxy.sections import Line
from balancer.migration.patterns import replaced_prefix

_TO_HTTPS: Final = re.compile(r"(?i)location \^?\(?http:\S* https:\S*")
_READY: Final = "<html><body><h1>200 OK</h1>\nService ready.\n</body></html>\n"
_REQUEST_LINE: Final = re.compile(r"\^\(\[\^\\? :?\][*+]\)\\? (/[^ ]*\(\.\*\))")  # any method, and a path


class Statement(Struct):
    """A rule. `kind` is `http-request` or `http-response`, and for other lines their first word.

    `action` is the name of the action, without an argument in parentheses. `head` has the words of the line that are
    neither in `words` nor in `condition`.
    """

    line: Line
    kind: str
    action: str
    argument: str
    words: list[str]
    condition: list[str]
    head: list[str]

    @property
    def is_rule(self) -> bool:
        return self.kind in ("http-request", "http-response") and bool(self.action)

    @property
    def makes_https(self) -> bool:
        """Whether the rule changes http to https in the redirects of backends."""
        return self.action == "replace-header" and _TO_HTTPS.match(" ".join(self.words)) is not None

    @property
    def chain(self) -> str:
        """The list to which the rule belongs. In HAProxy, a rule affects only the later rules in its own list."""
        line = self.line
        return " ".join([line.name, *line.args[:1]]) if line.name == "tcp-request" else line.name


def statement(line: Line) -> Statement:
    made, head = _modern(line.name, line.args)
    condition = Line("", made, line.place).condition
    action, _, argument = "".join(made[1:2]).partition("(")
    return Statement(line, made[0], action, argument[:-1], made[2 : len(made) - len(condition)], condition, head)


def _modern(name: str, args: list[str]) -> tuple[list[str], list[str]]:
    """Return the words that current versions use for this rule, and the words of `args` that become its beginning."""
    legacy = re.fullmatch("(req|rsp)i?(add|del)", name)
    if legacy is not None and args:
        field, _, value = args[0].strip("^").partition(":")
        kind = "http-request" if legacy[1] == "req" else "http-response"
        return [kind, f"{legacy[2]}-header", field, *[value.strip()] * (legacy[2] == "add"), *args[1:]], args[:1]
    if name in ("reqrep", "reqirep") and args[1:] and args[0].lower().strip("^").startswith("host:"):
        return ["http-request", "set-header", "host", args[1].partition(":")[2].strip(), *args[2:]], args[:2]
    if name == "reqrep" and (path := _path_replacement(*[*args, "", ""][:2])):
        return ["http-request", "replace-path", *path, *args[2:]], args[:2]
    if name == "option" and args[:1] == ["forwardfor"] and "header" in (options := Options(args[1:])):
        head = [word for pair in options.pairs if pair[0] == "header" for word in pair]
        return ["http-request", "set-header", options.get("header"), "%[src]"], head
    if name == "unique-id-header":
        return ["http-request", "set-header", *args[:1], "%[unique-id]"], []
    if name == "monitor-uri":
        answer = ["return", "status", "200", "content-type", "text/html", "string", _READY]
        return ["http-request", *answer, "if", "{", "path", *args[:1], "}"], []
    if name in ("redirect", "block"):
        return ["http-request", name.replace("block", "deny"), *args], []
    if name in ("tcp-request", "tcp-response") and args[:1] != ["inspect-delay"]:
        stages = [word for word in args[:1] if word in ("connection", "session", "content")]
        return [name.replace("tcp", "http"), *args[1:]], [*stages, *args[1:2]]
    return [name.replace("-after", ""), *args], args[:1]


def _path_replacement(pattern: str, to: str) -> list[str]:
    """Return the words of `replace-path` for a `reqrep` that changes only the prefix of the path, or else []."""
    found, new = _REQUEST_LINE.fullmatch(pattern), re.fullmatch(r"\\1\\? (/[^ ]*)", to)
    if found is None or new is None:
        return []
    path, new_path = f"^{found[1]}", re.sub(r"\\([1-9])", lambda group: f"\\{int(group[1]) - 1}", new[1])
    return [path, new_path] if replaced_prefix(path, new_path) is not None else []
