"""The middlewares that change paths. A route first changes prefixes, and then applies at most one pattern."""

import re
from typing import Final

from balancer.config.labels.draft import Draft
from balancer.config.labels.options import LabelError, Options
from balancer.config.labels.replacements import regex_rewrite

_PREFIX: Final = r"((?:/(?:[\w~-]|\\[.-])+)*)"
_REST: Final = r"(?:(/?)\(\.\*\)|\(\?:(/)\(\.\*\)\)\?|\(/\.\*\)(\??))"
_PREFIX_PATTERN: Final = re.compile(rf"\^{_PREFIX}{_REST}\$?", re.ASCII)
"""A prefix, and a group for the rest of the path, as in `^/a/(.*)`, `^/a(/.*)?$` and `^/a(?:/(.*))?$`."""
_PREFIX_TARGET: Final = re.compile(r"((?:/[\w.~-]+)*)(/?)\$(?:1|\{1\})", re.ASCII)
_CHOICE: Final = re.compile(r"\((?:\?:)?([\w|-]+)\)", re.ASCII)
_CHOICES_MAX: Final = 20


def add_prefix(draft: Draft, _name: str, options: Options) -> None:
    prefix = options.text("prefix")
    if not prefix:
        raise LabelError("addprefix has no prefix")
    _refuse_after_pattern(draft)
    draft.prefix = "/" + prefix.strip("/") + draft.prefix


def strip_prefix(draft: Draft, _name: str, options: Options) -> None:
    """Remove the first prefix in the list that matches the path."""
    prefixes = ["/" + prefix.lstrip("/") for prefix in options.words("prefixes")]
    options.ignore("forceslash")
    if not prefixes:
        raise LabelError("stripprefix has no prefixes")
    _replace(draft, [prefix for prefix in prefixes if prefix != "/"], "")
    draft.reports_prefix = True


def strip_prefix_regex(draft: Draft, name: str, options: Options) -> None:
    """Remove the prefixes that a pattern matches. The pattern may match only a few fixed prefixes."""
    prefixes = [prefix for pattern in options.words("regex") for prefix in _prefixes(pattern)]
    if not prefixes:
        raise LabelError("stripprefixregex can only remove fixed prefixes here, such as ^/api and ^/(a|b)")
    strip_prefix(draft, name, Options({"prefixes": ",".join(prefixes)}))


def replace_path(draft: Draft, _name: str, options: Options) -> None:
    """Replace the whole path."""
    wanted, path = draft.match.get("path", ()), options.text("path")
    # If the old path ended with a slash, this slash would remain after the new path.
    if len(wanted) != 1 or (wanted[0][-1] == "/" and path[-1:] != "/"):
        _by_pattern(draft, "^.*", path)
    else:
        _replace(draft, [wanted[0]], path)


def replace_path_regex(draft: Draft, name: str, options: Options) -> None:
    """Replace a part of the path. Prefer a prefix, because only its change can be undone in redirects."""
    pattern, replacement = options.text("regex"), options.text("replacement")
    found, target = _PREFIX_PATTERN.fullmatch(pattern), _PREFIX_TARGET.fullmatch(replacement)
    if found is not None and target is not None and (found[2] or found[3] or "") == target[2]:
        if found[1]:
            needs_slash = found[2] == "/" or found[4] == ""
            _replace(draft, [found[1].replace("\\", "") + "/" * needs_slash], target[1])
        else:  # such as ^/(.*) and /b/$1
            add_prefix(draft, name, Options({"prefix": target[1]}))
    elif (prefixes := _prefixes(pattern)) and "$" not in replacement and not _changes_slash(pattern, replacement):
        _replace(draft, prefixes, replacement)
    else:
        _by_pattern(draft, pattern, replacement)


def _changes_slash(pattern: str, replacement: str) -> bool:
    """Whether the slash behind an anchored prefix is added or removed. `replace_prefix` would keep it as it is."""
    return pattern[0] == "^" and replacement not in ("", "/") and pattern.endswith("/") != replacement.endswith("/")


def _by_pattern(draft: Draft, pattern: str, replacement: str) -> None:
    _refuse_after_pattern(draft)
    made = None if "?" in replacement else regex_rewrite(pattern, replacement, partly=True)
    if made is None:
        raise LabelError(
            "the pattern must be valid and begin with ^ or end with $, and the result must be a path with its groups"
        )
    draft.new_path = made


def _refuse_after_pattern(draft: Draft) -> None:
    if draft.new_path:
        raise LabelError("an earlier middleware replaces the path, and must be the last one that changes it")


def _replace(draft: Draft, prefixes: list[str], replacement: str) -> None:
    if draft.strips or draft.prefix or draft.new_path:
        raise LabelError("it must be the first middleware that changes the path")
    draft.strips, draft.replacement = prefixes, replacement


def _prefixes(pattern: str) -> list[str]:
    """Return all prefixes that `pattern` matches, such as /ab and /ac for `^/a(b|c)`.

    Returns an empty list if the pattern can also match other texts.
    """
    texts = [""]
    for index, part in enumerate(_CHOICE.split(pattern.removeprefix("^"))):
        choices = part.split("|") if index % 2 else [re.sub(r"\\(?=\W)", "", part)]
        if len(texts) * len(choices) > _CHOICES_MAX:
            return []
        texts = [text + choice for text in texts for choice in choices]
    return texts if all(re.fullmatch(r"(?:/[\w.~-]+)+/?", text, re.ASCII) for text in texts) else []
