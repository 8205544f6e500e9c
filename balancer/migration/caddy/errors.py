"""Translates a `handle_errors` that only sends a fixed page into `error_pages`."""

import os
import re
from typing import Final

from balancer.migration.caddy.blocks import Directive
from balancer.migration.variables import filled

_STATUS: Final = re.compile(r"(?:expression )?\{(?:err|http\.error)\.status_code\} ?(?:==|in) ?\[?([\d, ]+)\]?")
_PAGE: Final = re.compile(r"/[\w/-]+\.html?")


def error_pages(each: Directive, root: str) -> dict[str, str]:
    """Return the page for each status, or {} if `each` does anything else. `root` is the folder of the site."""
    matchers = {line.name: line for line in each.block if line.name.startswith("@")}
    lines = [line for line in each.block if line.name not in matchers]
    conditions: list[str] = []
    if [line.name for line in lines] == ["handle"]:
        conditions, lines = lines[0].args, lines[0].block
    args = {line.name: [arg for arg in line.args if arg != "*"] for line in lines if not line.block}
    if len(args) != len(lines) or args.keys() - {"root"} != {"rewrite", "file_server"} or args["file_server"]:
        return {}
    folders, page = args.get("root", [root]), "".join(args["rewrite"][-1:])
    if len(folders) != 1 or "{" in filled(folders[0]) or not _PAGE.fullmatch(page):
        return {}
    statuses = list(each.args)
    for name in (*conditions, *args["rewrite"][:-1]):
        words = [word for line in matchers[name].inner for word in (line.name, *line.args)] if name in matchers else []
        if statuses or (found := _STATUS.fullmatch(" ".join(words))) is None:
            return {}
        statuses = re.findall(r"\d+", found[1])
    if not all(re.fullmatch(r"[45](?:\d\d|xx)", status) for status in statuses):
        return {}
    return dict.fromkeys(map(str, statuses or ["other"]), os.path.join(folders[0], page[1:]))
