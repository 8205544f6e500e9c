"""Translates the directives of Caddy that send files: `file_server` and `php_fastcgi`. `root` sets their folder."""

import os
import re
from itertools import product
from typing import Any, Final

from balancer.migration.caddy.blocks import Directive
from balancer.migration.caddy.headers import join_fields
from balancer.migration.caddy.leftovers import leave_out
from balancer.migration.caddy.second_root import settle
from balancer.migration.matching import apart, both, change_when, covers
from balancer.migration.patterns import glob
from balancer.migration.plan import ACCESS, Loss, Match, Plan, Rule
from balancer.migration.variables import filled
from balancer.migration.words import flag, use

FOLDER: Final = "/srv"  # the working directory in Caddy's container, from which Caddy sends files by default
_DIFFERENCES: Final = (
    "Unlike in Caddy, names with a leading dot (except .well-known) are never sent. A folder is redirected to its "
    "path with a slash, and gets 403 or `fallback_file` if it has no index."
)


def served(each: Directive, args: list[str], plan: Plan) -> dict[str, Any]:
    """Return the action for `file_server`. Later, when the folder is known, `complete` translates its key `hide`."""
    files: dict[str, Any] = {"listing": "on"} if flag(args, "browse") else {}
    for line in each.block:
        if line.name == "browse":
            files["listing"] = "on"
            if line.args or line.block:
                leave_out(
                    line, "listings have no template and no options; folders come first, then files by name", plan
                )
        elif line.name == "root" and line.args:
            files["root"] = folder(line, plan)
        elif line.name in ("index", "hide") and line.args:
            files[line.name] = [*files.get(line.name, []), *map(use, line.args)]
    return {"files": files}


def folder(root: Directive, plan: Plan) -> str:
    """Return the folder that a `root` line names."""
    if found := re.search(r"\{[a-z][^}]*\}", root.args[-1]):
        plan.omit(root.place, f"{found[0]} is not filled in a folder; write a route for each folder", Loss.BROKEN)
    return use(root.args[-1])


def with_scripts(rule: Rule, behind: list[Rule]) -> list[Rule]:
    """Return the rules for `php_fastcgi`. Static files are served only if `behind` has a `file_server`."""
    pool = rule.action["pool"]
    made = []
    for other in behind:
        if "files" in other.action and not apart(rule.match, other.match):
            made.append(rule.copy(both(rule.match, other.match)))
            files = {"index": ["index.php", "index.html"], "php": pool, "fallback_file": "/index.php"}
            made[-1].action = {"files": {**other.action["files"], **files}, "pool": pool}
    if not any(covers(each.match, rule.match) for each in made):
        rule.action = {"files": {"php": pool, "scripts_only": True}, "pool": pool}
        made.append(rule)
    return made


def join_with_files(made: list[Rule] | None, rules: list[Rule], match: Match, *, folders: bool) -> bool:
    """Let the balancer send files if they exist, and let the pool get all other requests.

    `made` contains a rule whose condition is that the requested file exists, or that it is missing. This function
    combines that rule with the later rules in `rules`. `folders` means that a folder with an index file counts as an
    existing file. Returns False if this is impossible, for example because some rules need a login.
    """
    own = made[0] if made else Rule(match, {})
    behind = [rule for rule in rules if not apart(rule.match, match)]
    if not behind or any({*own.action, *rule.action} != {"files", "pool"} for rule in behind):
        return False
    if any("files" in own.action and "files" in rule.action for rule in behind):  # one folder would be lost
        return False

    def change(rule: Rule) -> None:
        rule.action = {**rule.action, **own.action}
        rule.action["files"] = {**rule.action["files"], **({} if folders else {"index": []})}
        if not folders:
            rule.action["files"].pop("listing", None)
        rule.settings |= own.settings if "pool" in own.action else {}

    return not any(set(ACCESS) & rule.settings.keys() for rule in behind) and change_when(rules, match, change)


def complete(rules: list[Rule], plan: Plan, start: str) -> list[Rule]:
    """Complete settings that depend on several directives: the folder, hidden files, and header fields.

    `start` is the folder of the Caddyfile.
    """
    made = []
    scripts = next((rule.action["files"]["php"] for rule in rules if "php" in rule.action.get("files", ())), "")
    for rule in rules:
        join_fields(rule, plan)
        if "to" in (rewrite := rule.settings.get("rewrite", {})) and "regex" not in rewrite:
            rule.settings["rewrite"] = {"to": rewrite["to"]}  # earlier changes of a prefix have no effect
        fields = [name for name, value in rule.headers.request.items() if re.search(r"\{(?:path|target)\}", value)]
        if fields and "rewrite" in rule.settings and rule.place is not None:
            plan.omit(rule.place, f"{fields[0]} has the path of the client, and not the changed one")
        files = rule.action.get("files")
        if isinstance(files, dict):
            files = rule.action["files"] = {"root": FOLDER, **files}
            settle(rule, files, FOLDER, plan)
            roots = [files[key] for key in ("root", "fallback_root") if key in files]
            plan.remark(_DIFFERENCES)
            if files.get("fallback_file", "").endswith(".php") and rule.place is not None:
                if scripts:
                    files.setdefault("php", scripts)
                elif "php" not in files:
                    plan.omit(rule.place, f"no directive runs {files.pop('fallback_file')}", Loss.BROKEN)
            if rule.place is not None and any(_contains(root, rule.place.file, start) for root in roots):
                files["hide"] = [*files.get("hide", []), os.path.basename(rule.place.file)]  # Caddy hides its own file
            if "listing" in files:
                _complete_listing(files, plan)
            hidden = _hidden(files.pop("hide", []), roots)
            if hidden:
                made.append(rule.copy(both(rule.match, hidden)))
                made[-1].action, made[-1].settings = {"respond": {"status": 404}}, {}
            if "php" in files:
                rule.action.pop("files" if "scripts_only" in files else "pool", None)
        made.append(rule)
    return made


def _contains(root: str, file: str, start: str) -> bool:
    """Whether `file` is in or below the folder `root`. Relative paths begin at `start`."""
    root, file = (os.path.realpath(os.path.join(start, path)) for path in (filled(root), file))
    return os.path.commonpath([root, file]) == root


def _complete_listing(files: dict[str, Any], plan: Plan) -> None:
    """Leave out the names that Caddy hides. Of a path, only the last name counts, which may hide more."""
    plan.warn("Listings answer only GET and HEAD. Their JSON has name, type, mtime, size and url, unlike Caddy's.")
    # `drafts/*` hides the name `drafts`. The route that `_hidden` describes also closes the listing of that folder.
    if names := [os.path.basename(pattern.removesuffix("/*").rstrip("/")) for pattern in files.get("hide", [])]:
        files["listing"] = {"hide": list(dict.fromkeys(names))}


def _hidden(patterns: list[str], roots: list[str]) -> Match | None:
    """Return the condition for the paths of hidden files, or None if no files are hidden.

    A pattern with a slash is a path on this machine. Any other pattern is a name that can be in any folder. The
    balancer already hides the source of PHP scripts, and names that begin with a dot (except `.well-known`). So these
    files need no pattern.
    """
    found = []
    for written, root in product(patterns, roots):
        pattern = written
        if "/" in pattern:
            comparable = os.path.isabs(pattern) == os.path.isabs(root)
            pattern = os.path.relpath(pattern, root) if comparable else os.path.basename(pattern.rstrip("/*"))
        text = glob(pattern, "[^/]*").replace(r"\?", "[^/]")
        if (not pattern.startswith(".") and not pattern.endswith(".php")) or re.fullmatch(text, ".well-known"):
            found.append(f".*/{text}(?:/.*)?")
    return Match(path_regex="|".join(dict.fromkeys(found))) if found else None
