"""Imports a foreign configuration: determines its product, reads it, and writes ours."""

import glob
import os
import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from balancer.migration import detect
from balancer.migration.caddy.reader import read_caddy
from balancer.migration.haproxy.reader import read_haproxy
from balancer.migration.nginx.reader import read_nginx
from balancer.migration.plan import Match, MigrationError, Plan
from balancer.migration.source_files import SourceFiles
from balancer.migration.traefik.files import FILES
from balancer.migration.traefik.reader import read_traefik
from balancer.migration.variables import Environment
from balancer.migration.writer import write

_UNKNOWN: Final = "this is no configuration of nginx, HAProxy, Caddy or Traefik; if it is one, name it with --from"
_READERS: Final = {"nginx": read_nginx, "haproxy": read_haproxy, "caddy": read_caddy, "traefik": read_traefik}
_TRAEFIK: Final = re.compile(r"\btraefik\.")
_LINES_SHOWN: Final = 5
_LABELS: Final = (
    "no import is needed, because the balancer reads the labels of containers itself; write `containers: {}` into its "
    "file"
)


class Imported(Struct):
    """The text of our configuration file, and what the user must know about the import.

    `omissions` maps the heading of each site to the parts that were left out, the worst first. `needless` maps reasons
    to the directives that the balancer does not need.
    """

    text: str
    product: str
    omissions: dict[str, list[str]]
    needless: dict[str, list[str]]
    remarks: list[str]


def import_file(path: str, product: str, environ: Mapping[str, str]) -> Imported:
    """Import the configuration at `path`.

    If `product` is "", it is detected from the content. Raises MigrationError.
    """
    files = SourceFiles(path)
    if product in ("", "traefik") and glob.glob(os.path.join(glob.escape(path), FILES)):
        content, kind = "", "traefik"  # `path` is a folder, which only Traefik uses
    else:
        content = files.read(files.main)
        kind = product or detect.product(content, files.name(files.main))
    if not kind and not content.strip():
        raise MigrationError(f"{path}: the file is empty, so there is nothing to import")
    if not kind:
        raise MigrationError(f"{path}: {_LABELS if _TRAEFIK.search(content) else _UNKNOWN}")
    environment, files = Environment(environ), SourceFiles(path)
    plan = _READERS[kind](files, environment)
    if secret := environment.guessed_in(_compared(plan)):  # such as a token that lets clients in
        environment, files = Environment(environ, secret), SourceFiles(path)
        plan = _READERS[kind](files, environment)
    plan.source = files.name(files.main)
    for name, lines in files.old_encodings.items():
        shown = ", ".join(map(str, lines[:_LINES_SHOWN])) + (" and more" if len(lines) > _LINES_SHOWN else "")
        where = f"{name} is not in UTF-8 (line {shown}), so it was read as Windows-1252."
        plan.remark(f"{where} Compare the letters that are not English, or save it as UTF-8 and import again.")
    text = write(plan, environ)
    advice = "Write its value there." if kind == "traefik" else "Set the variable."
    for name, value in environment.unset.items():
        if value in text:  # skip variables that occur only in omitted parts
            plan.remark(f"The variable {name} is not set here, so the file has `{value}` in its place. {advice}")
    for name in sorted(environment.copied):
        plan.remark(f"The file has the present value of the variable {name}. Import again if it changes.")
    needless: dict[str, list[str]] = {}
    for directive, reason in sorted(plan.needless.items()):
        needless.setdefault(reason, []).append(directive)
    omissions = {site: [_one_line(str(each)) for each in found] for site, found in plan.omissions_by_site().items()}
    return Imported(text, plan.product, omissions, needless, plan.remarks)


def _compared(plan: Plan) -> str:
    """Return the texts with which requests are compared, except for hosts, which are no secrets."""
    matches = [_without_hosts(rule.match) for listener in plan.listeners for rule in listener.rules]
    return repr((matches, plan.maps))


def _without_hosts(match: Match) -> Match:
    alternatives, exceptions = ([_without_hosts(each) for each in group] for group in (match.any, match.excluded))
    return replace(match, hosts=[], any=alternatives, excluded=exceptions)


def _one_line(text: str) -> str:
    return "".join(sign if sign.isprintable() else " " for sign in text)
