"""Converts a replacement by regular expression, as other products write it, into `regex` and `to` of a `rewrite`."""

import re
from typing import Final

from balancer.config.schema.path_pattern import Groups, PatternError, has_alternatives

_GROUP: Final = re.compile(r"\$(?:\{(\w+)\}|(\w+))", re.ASCII)
_USABLE: Final = re.compile(r"(?:[\w./~!&'()*+,;=:@?-]|%[0-9A-Fa-f]{2})*", re.ASCII)


def regex_rewrite(pattern: str, to: str, *, partly: bool = False) -> dict[str, str] | None:
    """Return the `rewrite` for paths that contain a match of `pattern`. `to` has groups such as `$1` and `${name}`.

    With `partly`, `to` replaces each match, and otherwise the whole path. Returns None if no `rewrite` does the same,
    for example if the pattern could match several times.
    """
    flag = "(?i)" * pattern.startswith("(?i)")
    core = re.sub(r"\(\?<(?=[A-Za-z_])", "(?P<", pattern.removeprefix(flag))
    try:
        names = Groups(core, always=True).names
    except PatternError:
        return None
    used = [one or other for one, other in _GROUP.findall(to)]
    if not to or not set(used) <= set(names) or _USABLE.fullmatch(_GROUP.sub("", to)) is None:
        return None
    if has_alternatives(core):
        core = f"(?:{core})"
    at_start = core.startswith("^")
    at_end = re.search(r"(?<!\\)(?:\$|\.[*+]|\(\/?\.[*+]\))\Z", core) is not None
    core = re.sub(r"(?<!\\)\$\Z", "", core.removeprefix("^"))
    if partly and not (at_start or at_end):
        return None
    before, after = ("(.*?)", "(?P<after>.*)") if partly else (".*?", ".*")
    shift = partly and not at_start
    made = _GROUP.sub(lambda found: placeholder(found[1] or found[2], shift), to)
    made = "{1}" * shift + made + "{after}" * (partly and not at_end)
    regex = flag + before * (not at_start) + core + after * (not at_end)
    is_path = made.startswith(("/", "{")) and not {".", ".."} & set(made.partition("?")[0].split("/"))
    return {"regex": regex, "to": made} if is_path else None


def placeholder(name: str, shift: int) -> str:
    """Return our placeholder for a group, if the pattern got `shift` more groups before it."""
    return f"{{{int(name) + shift if name.isdecimal() else name}}}"
