"""Changes the parameters in files of nginx (see `changes`)."""

import re
from collections.abc import Iterator, Mapping

from balancer.migration.nginx.directives import HTTP, UPSTREAM
from tests.integration.imports.nginx import FILE
from tests.support.every_word.changes import UNKNOWN, Change

_HIDDEN = " (in a location that refuses all clients)"
REASONS = {
    rf".*{re.escape(_HIDDEN)}": "no client gets the content of this location, so only unknown words must be reported",
    r"rewrite .* -> rewrite \S+ /about.htmlz last": "one location can give the same answer for both pages",
    r"location /inner/docs/ -> location /inner/docsz/": "any protected part closes the whole internal folder",
    r"proxy_next_upstream_tries 2 -> \S+ 3": "nginx asks each server once, and no upstream here has more than two",
    r"server_name .*": "the only server of an address gets the requests for all hosts",
    r"set \$f 1 -> set \$f 2": "`if` treats both values as true",
    r"limit_req_zone \S+ zone=\S+ rate=\S+ -> \S+ \S+ zone=\w+:2m .*": "the size of a zone limits no client",
}
_LISTS = ("index", "limit_except", "return", "server_name", "valid_referers")  # a further word is a further value
_REFUSAL = re.compile(r"(?<!/24; )deny all;|internal;")
_TOKEN = re.compile(r'"[^"]*"|[;{}]|[^\s;{}]+')
_OPPOSITES = {"on": "off", "any": "all", "GET": "POST", "last": "redirect", "permanent": "redirect"}
_OPPOSITES |= {value: key for key, value in _OPPOSITES.items()} | {"break": "permanent", "all": "10.0.0.0/8"}


def changes(files: Mapping[str, str]) -> Iterator[Change]:
    """Yield a change that adds a word to each directive, and changes of each of its words."""
    text = files[FILE]
    for words, end in _directives(text):
        name, start, stop = words[0][0], words[0].start(), words[-1].end()
        if name not in HTTP.translated | UPSTREAM.translated or len(words) == 1:
            continue
        old, without = text[start:stop], {FILE: text[:start] + text[end:]}
        line = text[text.rfind("\n", 0, start) : text.index("\n", stop)]  # the campaign writes one location per line
        probe = (
            {FILE: f"{text[:start]}return 299; {text[start:]}"} if "location" in line and name != "location" else None
        )
        if name == "root" and probe is None:  # without it, a note names nginx's default even if no file is served
            probe = without
        is_hidden = _REFUSAL.search(line) is not None and name not in ("deny", "location")
        if "/inner/ " in line and name in ("add_header", "expires"):
            is_hidden = False
        elif name == "deny" and "/24" in old and "internal;" in line:
            is_hidden = True  # clients get 404, and backends cannot release its files
        elif name == "map":
            users = [each for each in text.splitlines() if f"({words[-1][0]} " in each]
            is_hidden = bool(users) and all(_REFUSAL.search(each) for each in users)
        elif name == "limit_req_zone":
            is_hidden = "\n        deny all;" in text  # in the server, so also in the locations with limits
        added = f"{old[:-1]} {UNKNOWN})" if name == "if" else f"{old} {UNKNOWN}"
        values = [added] if name in _LISTS else []
        if not values:
            yield Change(f"{old} -> {added}", {FILE: text[:start] + added + text[stop:]})
        for word in words[1:]:
            if other := _other(word[0]):
                values.append(text[start : word.start()] + other + text[word.end() : stop])
        for new in values:
            label = f"{old} -> {new}{_HIDDEN if is_hidden else ''}"
            yield Change(label, {FILE: text[:start] + new + text[stop:]}, without, probe)


def _directives(text: str) -> Iterator[tuple[list[re.Match[str]], int]]:
    """Yield the words of each directive, and the position behind its semicolon or block."""
    words: list[re.Match[str]] = []
    blocks: list[list[re.Match[str]]] = []
    for token in _TOKEN.finditer(text):
        if token[0] == "{":
            blocks, words = [*blocks, words], []
        elif token[0] in ";}":
            yield (words if token[0] == ";" else blocks.pop()), token.end()
            words = []
        else:
            words.append(token)


def _other(word: str) -> str:
    """Return a word of the same kind with another meaning, or "" for operators."""
    if word in _OPPOSITES:
        return _OPPOSITES[word]
    if not word.startswith("$") and (numbers := list(re.finditer(r"(?<![\w$])\d+(?=[a-z]?\b)", word))):
        last = numbers[-1]
        return f"{word[: last.start()]}{int(last[0]) + 1}{word[last.end() :]}"
    letters = list(re.finditer(r"[A-Za-z]{2,}", word))
    return f"{word[: letters[-1].end()]}z{word[letters[-1].end() :]}" if letters else ""
