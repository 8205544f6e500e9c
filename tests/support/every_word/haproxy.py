"""Changes of single parameters in the files of HAProxy."""

import re
from collections.abc import Iterator, Mapping

from balancer.migration.haproxy.directives import ACTION, KIND, OPTION, SECTION, entry
from tests.integration.imports.haproxy import FILE
from tests.support.every_word.changes import UNKNOWN, Change

REASONS = {
    r"server-template \S+ \d+ .* \[2\]": "the pool uses all addresses of the name, however many they are",
    r"server .* \[cookie\]": "the balancer's cookie has values of its own",
    r"server(-template)? .* \[1\]": "the only backend of a pool needs no name",
    r"option forwardfor .* \[except\]": "local proxies are not trusted, and a remark names `trusted_proxies`",
    r".* X-Real-IP .* -> add-header .*": "the balancer removes the client's field, so both actions do the same",
    r".* X-Forwarded-Proto http -> add-header .*": "the line before it removes the field, so both actions do the same",
    r".* unless \{ res\.hdr.* -> add-header .*": "both actions do the same if the response lacks the field",
    r"cookie .*": "the sites have a cookie only for a single server, and a note calls it needless",
    r"(user|group) .* -> .*": "the site does not ask for this user or group",
    r".* \{ path_beg /admin \} \{ url_beg /api/ \} .* \[(path|url)_beg\]": "no request meets both conditions",
    r".* -> \S*/(sites\.map\S* \[1\]|networks \[-f\])": "the import finds a file of this name beside the main file",
}
_RULES = ("http-request", "http-response", "http-after-response", "tcp-request")
_OTHERS = (
    ("http", "tcp"),
    ("if", "unless"),
    ("gt", "ge"),
    ("GET", "POST"),
    ("roundrobin", "leastconn"),
    ("first", "source"),
    ("backup", "check"),
    ("disabled", "enabled"),
    ("insert", "prefix"),
    ("deny", "allow"),
    ("set-header", "add-header"),
    ("location", "prefix"),
    ("silent", "info"),
    ("conn-failure", "response-timeout"),
)
"""Words that can stand in each other's place."""


def changes(files: Mapping[str, str]) -> Iterator[Change]:
    """Yield changes that add a word to each line and to its condition, and changes of each word."""
    lines, section = files[FILE].splitlines(), ""
    # The lines before the frontend are the same for all sites, so every fourth site is enough.
    has_all = int(re.findall(r"acl s(\d+) ", files[FILE])[0]) % 4 == 0

    def with_line(at: int, words: list[str]) -> dict[str, str]:
        return {**files, FILE: "\n".join([*lines[:at], " ".join(words), *lines[at + 1 :]])}

    for at, words in enumerate(map(str.split, lines)):
        section = words[0] if words and KIND.has(words[0]) else section
        is_shared = section in ("defaults", "userlist")
        if not words or KIND.has(words[0]) or not _is_translated(words) or (is_shared and not has_all):
            continue
        without = with_line(at, [])
        # A rule that gets no requests can still have a note, so only its effect on the settings counts.
        is_rule = words[0] in ("acl", "use_backend") or words[0].startswith(_RULES) or "if-none" in words
        probe = without if is_rule else None
        end = next((place for place, word in enumerate(words) if word in ("if", "unless")), len(words))
        for place in sorted({end, len(words)}):
            added = [*words[:place], UNKNOWN, *words[place:]]
            may_be_unused = is_shared or end < len(words) or words[0] in ("acl", "balance")
            yield Change(" ".join(added), with_line(at, added), without if may_be_unused else None, probe)
        for place, word in enumerate(words):
            if place and (other := _other(word)):
                changed = [*words[:place], other, *words[place + 1 :]]
                name = words[place - 1] if place > 2 or words[0] == "option" else place
                yield Change(f"{' '.join(words)} -> {other} [{name}]", with_line(at, changed), without, probe)


def _is_translated(words: list[str]) -> bool:
    if words[0] == "option":
        return entry(OPTION, words[1:]) in OPTION.translated
    if words[0].startswith(_RULES):
        return entry(ACTION, words[2 if words[0].startswith("tcp") else 1 :]) in ACTION.translated
    return entry(SECTION, words) in SECTION.translated or words[0] in ("user", "group")


def _other(word: str) -> str:
    """Return another value of the same kind, or "" for words of the syntax."""
    for pair in _OTHERS:
        if word in pair:
            return pair[pair[0] == word]
    if numbers := list(re.finditer(r"\d+", word)):
        last = numbers[-1]
        return f"{word[: last.start()]}{int(last[0]) + 1}{word[last.end() :]}"
    return f"{word}x" if word[-1].isalnum() or word[-1] == "/" else ""
