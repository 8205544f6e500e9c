"""Imports a foreign configuration: determines its product, reads it, and writes ours.

Invariant: the import of a template behaves like the import of the filled file. The filled file is imported first, and a
variable stays a reference only if the result is then equivalent.
"""

import glob
import os
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from balancer.migration import detect
from balancer.migration.caddy.reader import read_caddy
from balancer.migration.equivalence import behaviour, config_of
from balancer.migration.haproxy.reader import read_haproxy
from balancer.migration.nginx.reader import read_nginx
from balancer.migration.plan import Match, MigrationError, Omission, Plan
from balancer.migration.source_files import SourceFiles
from balancer.migration.traefik.files import FILES
from balancer.migration.traefik.reader import read_traefik
from balancer.migration.variables import Environment, guessed_in, is_garbled, random_guess
from balancer.migration.writer import write

_UNKNOWN: Final = "this is no configuration of nginx, HAProxy, Caddy or Traefik; if it is one, name it with --from"
_READERS: Final = {"nginx": read_nginx, "haproxy": read_haproxy, "caddy": read_caddy, "traefik": read_traefik}
_TRAEFIK: Final = re.compile(r"\btraefik\.")
_TRIALS_MAX: Final = 50  # each variable that is tried alone costs a whole import
_LABELS: Final = (
    "no import is needed, because the balancer reads the labels of containers itself; write `containers: {}` into its "
    "file"
)


class Imported(Struct):
    """The text of our configuration file, and what the user must know about the import.

    `notes` maps the heading of each site to the parts that were left out, the worst first. `needless` maps reasons
    to the directives that the balancer does not need. `guesses` has the stand-ins for variables that are not set.
    `unread` has a sentence for each included file that is left out.
    """

    text: str
    product: str
    notes: dict[str, list[Omission]]
    needless: dict[str, list[str]]
    remarks: list[str]
    guesses: dict[str, str]
    network_files: dict[str, list[str]] = {}  # as in `Plan`
    unread: list[str] = []
    allowed_folders: Sequence[str] = ()

    @property
    def omissions(self) -> dict[str, list[str]]:
        return {site: [_one_line(str(note)) for note in notes] for site, notes in self.notes.items()}


class _Draft(Struct):
    """The result for one choice of the variables that stay references."""

    text: str
    plan: Plan
    environment: Environment

    @property
    def is_garbled(self) -> bool:
        return is_garbled(" ".join([self.text, *map(str, self.plan.omissions), *self.plan.remarks]))


def import_file(path: str, product: str, environ: Mapping[str, str], allowed_folders: Sequence[str] = ()) -> Imported:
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
    template = _Template(path, kind, environ, allowed_folders)
    draft = template.best_draft()
    text, plan, environment = draft.text, draft.plan, draft.environment
    for name, value in environment.unset.items():
        advice = "Write its value there." if kind == "traefik" else "Set the variable."
        if name in template.fixed:
            advice = "Set the variable, and import again."
        if value in text or name in template.fixed:  # skip variables that occur only in omitted parts
            plan.advise(f"The variable {name} is not set here, so the file has `{value}` in its place. {advice}")
    for name in sorted(environment.copied):
        plan.advise(f"The file has the present value of the variable {name}. Import again if it changes.")
    needless: dict[str, list[str]] = {}
    for directive, reason in sorted(plan.needless.items()):
        needless.setdefault(reason, []).append(directive)
    return Imported(
        text=text,
        product=plan.product,
        notes=plan.omissions_by_site(),
        needless=needless,
        remarks=plan.remarks,
        guesses=environment.unset,
        network_files=plan.network_files,
        unread=plan.unread,
        allowed_folders=allowed_folders,
    )


class _Template:
    """An original that may have variables. `fixed` are the unset ones whose stand-ins cannot be references."""

    def __init__(self, path: str, kind: str, environ: Mapping[str, str], allowed_folders: Sequence[str]) -> None:
        self._path = path
        self._allowed_folders = allowed_folders
        self._kind = kind
        self._environ = environ
        self._guesses: dict[str, str] = {}
        self.fixed: set[str] = set()

    def best_draft(self) -> _Draft:
        """Return the result with the most references that behaves like the filled file. Raises MigrationError."""
        best = self._filled()
        names = sorted(best.environment.copied)
        if not names or self._kind == "traefik":  # its reader makes no references
            return best
        expected = self._outcome(best)
        if expected is None:
            return best
        if draft := self._equivalent(names, expected):
            return draft
        kept: list[str] = []
        for name in names[:_TRIALS_MAX] if len(names) > 1 else ():
            if draft := self._equivalent([*kept, name], expected):
                kept.append(name)
                best = draft
        return best

    def _filled(self) -> _Draft:
        """Import the file with the values of its variables, and choose the stand-ins for those without."""
        plan, environment = self._read()
        unset = environment.unset
        if compared := guessed_in(_compared(plan), unset):  # such as a token that lets clients in
            self._guesses = {name: random_guess(unset[name]) for name in compared}
            plan, environment = self._read()
        draft = _Draft(write(plan, self._environ), plan, environment)
        if not unset or not draft.is_garbled:
            return draft
        self.fixed = set(unset)
        for name in sorted(unset)[:_TRIALS_MAX]:
            self.fixed.remove(name)
            if self._draft().is_garbled:
                self.fixed.add(name)
        return self._draft()

    def _equivalent(self, kept: Collection[str], expected: object) -> _Draft | None:
        try:
            draft = self._draft(kept)
        except MigrationError:  # the file can be read only with the values
            return None
        return draft if not draft.is_garbled and self._outcome(draft) == expected else None

    def _outcome(self, draft: _Draft) -> object:
        """Return what the result does, and which lines it leaves out. Returns None if it has errors."""
        # A route behind a closed part is in use as soon as the user opens that part.
        config = config_of(draft.text.replace("\n    enabled: false\n", "\n"), self._environ)
        if config is None:
            return None
        return behaviour(config), {(each.place.file, each.place.line, each.loss) for each in draft.plan.omissions}

    def _draft(self, kept: Collection[str] = ()) -> _Draft:
        plan, environment = self._read(kept)
        return _Draft(write(plan, self._environ), plan, environment)

    def _read(self, kept: Collection[str] = ()) -> tuple[Plan, Environment]:
        files = SourceFiles(self._path, self._allowed_folders)
        environment = Environment(self._environ, self._guesses, kept=kept, fixed=self.fixed)
        try:
            plan = _READERS[self._kind](files, environment)
        except MigrationError as error:  # an unread file is often the cause
            raise MigrationError("\n".join([str(error), *files.unread.values()])) from None
        plan.unread = list(files.unread.values())
        plan.source = files.name(files.main)
        plan.original = "\n".join(files.texts)
        return plan, environment


def _compared(plan: Plan) -> str:
    """Return the texts with which requests are compared, except for hosts, which are no secrets."""
    matches = [_without_hosts(rule.match) for listener in plan.listeners for rule in listener.rules]
    return repr((matches, plan.maps))


def _without_hosts(match: Match) -> Match:
    alternatives, exceptions = ([_without_hosts(each) for each in group] for group in (match.any, match.excluded))
    return replace(match, hosts=[], any=alternatives, excluded=exceptions)


def _one_line(text: str) -> str:
    return "".join(sign if sign.isprintable() else " " for sign in text)
