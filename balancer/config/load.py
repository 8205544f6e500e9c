"""The loader: it converts the text of a configuration file into a `Config`, or reports all its problems.

The loader reads no files and no environment variables; the caller passes both.
"""

import unicodedata
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
from pydantic import ValidationError
from pydantic_core import ErrorDetails

from balancer.config import model
from balancer.config.checks.lost_guards import check_lost_guards
from balancer.config.checks.open_paths import check_open_paths
from balancer.config.checks.scopes import Check, Scope
from balancer.config.checks.validate import CHECKS, check
from balancer.config.convert import convert
from balancer.config.guarded_paths.leaks import with_refusals
from balancer.config.hints.examples import BY_PLACE, likely_example, place_of
from balancer.config.hints.file_names import is_file_name
from balancer.config.hints.look_alikes import in_value
from balancer.config.hints.nginx_haproxy_hints import LOCAL_CERTIFICATE, key_here, key_in_section
from balancer.config.model.config import SCHEME
from balancer.config.reading.files import Reader, Texts, nothing_found
from balancer.config.reading.include import drop_traffic, include, normalise
from balancer.config.reading.listener_routes import assign_routes, collect_routes
from balancer.config.reading.misplaced_keys import right_place, section_of
from balancer.config.reading.named_secrets import MissingSecret, find_missing, without_dependents
from balancer.config.reading.own_member import ANY_MACHINE, Machine, complete_member
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.reading.yaml_nodes import PROBLEMS_MAX, WHOLE_FILE, Compose, Document, compose
from balancer.config.schema.base import OrOff, model_at
from balancer.config.schema.fields import described
from balancer.config.schema.file import INSTEAD, File
from balancer.config.schema.headers import HeaderEdits, RouteHeaders
from balancer.config.schema.scalars import is_off, shown, with_space
from balancer.config.schema.suggestions import NAME_LENGTH_MAX, did_you_mean, is_typo, some_of
from balancer.errors import ConfigError, Problem

_LONGER_MAX = 3  # suggestions for one key
_KEY_LIKENESS = 0.72  # a key that is less similar is usually another word, and no misspelling
_ROUNDS_MAX = 10  # each round removes at least one level of invalid parts, and the schema has 7 levels

ALL_CHECKS: tuple[Check[Any], ...] = (
    *CHECKS,
    Check(check_lost_guards, Scope.RELATED_PARTS),
    Check(check_open_paths, Scope.WHOLE_RESULT),
)
"""All that `judge` runs."""


class Loaded(msgspec.Struct, frozen=True):
    """A valid configuration with its warnings."""

    config: model.Config
    warnings: list[Problem]
    source: Source  # finds the positions of further problems, such as missing files
    routes: dict[str, Path]  # the place of each route in the file, by name
    disabled: tuple[str, ...] = ()  # routes with `enabled: false`, which `config` leaves out
    texts: Texts = Texts()  # for the caller to set
    named_secrets: tuple[str, ...] = ()
    missing_secrets: tuple[MissingSecret, ...] = ()
    memo: bytes = b""  # for the next load of a large configuration; see `config.excerpt`


def nothing_further(_loaded: Loaded) -> list[Problem]:
    return []


class Inputs(NamedTuple):
    """The arguments of `load`."""

    text: bytes
    name: str
    environ: Mapping[str, str]
    cores: int = 1
    base: str = ""
    included: Reader = nothing_found
    secrets: Callable[[], Collection[str]] = tuple
    has_traffic: bool = True
    further: Callable[[Loaded], list[Problem]] = nothing_further
    machine: Machine = ANY_MACHINE


class Parsed(NamedTuple):
    """The valid parts of a configuration. `secrets` has the names of the secrets in them."""

    file: File
    source: Source
    document: Document
    problems: list[Problem]
    secrets: set[str]


type Convert = Callable[[File, int, str], model.Config]


def load(
    text: bytes,
    name: str,
    environ: Mapping[str, str],
    *,
    cores: int = 1,
    base: str = "",
    included: Reader = nothing_found,
    secrets: Callable[[], Collection[str]] = tuple,
    has_traffic: bool = True,
    further: Callable[[Loaded], list[Problem]] = nothing_further,
    machine: Machine = ANY_MACHINE,
) -> Loaded:
    """Load the configuration in `text`. `name` is the name of the file in messages.

    - `environ`: variables for `${NAME}`.
    - `cores`: the number of workers for `workers: auto`.
    - `base`: the folder for relative paths.
    - `included`: a function that reads the included files.
    - `secrets`: a function that returns the names of the cluster's secrets. It is called only if the file names one.
    - `has_traffic`: if false, listeners, routes and pools are left out.
    - `further`: a function that gets the valid parts of the configuration and returns further problems, such as missing
      files.
    - `machine`: what a member of a cluster finds out about itself.

    Raises ConfigError with all problems and warnings, in the order of the file.
    """
    return load_whole(Inputs(text, name, environ, cores, base, included, secrets, has_traffic, further, machine))


def load_whole(inputs: Inputs) -> Loaded:
    return judge(inputs, parse(inputs))


def parse(inputs: Inputs, compose: Compose = compose) -> Parsed:
    """The first step of `load`: read the files, and validate each value. Raises ConfigError if nothing is valid."""
    name = inputs.name
    document = compose(inputs.text, name)
    normalise(document, name)
    include(document, name, inputs.environ, inputs.included, compose)
    if not inputs.has_traffic:
        drop_traffic(document)
    own_routes = collect_routes(document, name)
    source = Source(document, name, inputs.environ)
    secrets: set[str] = set()
    file = _validated(source, inputs.base, secrets)
    if file is None:
        raise ConfigError(_bounded(_ordered(source.problems, source)))
    problems = list(source.problems)
    file = assign_routes(file, own_routes, source.omitted_routes)
    file, unknown = complete_member(file, source, inputs.base, inputs.machine)
    return Parsed(file, source, document, problems + unknown, secrets)


def judge(inputs: Inputs, parsed: Parsed, convert: Convert = convert) -> Loaded:
    """The second step of `load`: check what must fit together, and convert the file. Raises ConfigError."""
    file, source, base = parsed.file, parsed.source, inputs.base
    problems = parsed.problems + check_lost_guards(file, source, check(file, source, base))
    missing = tuple(find_missing(parsed.secrets, inputs.secrets(), source)) if parsed.secrets else ()
    if missing:
        problems += [each.problem for each in missing]
        file = without_dependents(file, missing)
    good = _is_good(problems)
    try:
        config = convert(file, inputs.cores, base)
    except ValueError, msgspec.ValidationError:  # `check` has already reported an invalid address or a missing key
        if good:
            raise
        raise ConfigError(_bounded(_ordered(problems, source))) from None
    config = msgspec.structs.replace(config, shared_pools=_shared_pools(config, source))
    omitted = enumerate(source.omitted_routes, start=len(file.routes))
    places: dict[str, Path] = {name: ("routes", index) for index, name in omitted}
    places |= {route.name: ("routes", index) for index, route in enumerate(file.routes)}
    problems += inputs.further(Loaded(config, [], source, places))
    if good:  # an invalid part could be the guard or the exception
        open_paths, leaks = check_open_paths(config, file, source, places)
        problems += open_paths
        config = with_refusals(config, leaks)
    problems = _ordered(problems + source.doubts(problems), source)
    if not _is_good(problems):
        raise ConfigError(_bounded(problems))
    disabled = tuple(route.name for route in file.routes if not route.enabled)
    named = tuple(sorted(parsed.secrets))
    warnings = problems[:PROBLEMS_MAX]
    return Loaded(config, warnings, source, places, disabled, named_secrets=named, missing_secrets=missing)


def _shared_pools(config: model.Config, source: Source) -> frozenset[str]:
    if not any(file.startswith(SCHEME) for file in source.files):
        return frozenset()
    return frozenset(pool.name for pool in config.pools if source.file(("pools", pool.name)).startswith(SCHEME))


def _is_good(problems: Iterable[Problem]) -> bool:
    return all(problem.warning for problem in problems)


def _ordered(problems: Iterable[Problem], source: Source) -> list[Problem]:
    """Sort the problems by file and line. Aliases can cause the same problem twice, so duplicates are removed."""
    order = {file: index for index, file in enumerate(source.files)}
    return sorted(dict.fromkeys(problems), key=lambda problem: (order[problem.file], problem.line, problem.column))


def _bounded(problems: list[Problem]) -> list[Problem]:
    if len(problems) <= PROBLEMS_MAX:
        return problems
    last = problems[PROBLEMS_MAX - 1]
    rest = len(problems) - PROBLEMS_MAX
    more = Problem(last.file, last.line, last.column, WHOLE_FILE, f"and {rest:,} more problems; solve these first")
    return [*problems[:PROBLEMS_MAX], more]


def _validated(source: Source, base: str, secrets: set[str]) -> File | None:
    """Validate the file against the schema. Invalid parts are removed from `source`, so that the rest can be checked as
    well. `secrets` gets the names of the secrets in the file.

    All problems are added to `source.problems`. For each problem, the part that contains it is removed. If the schema
    requires the removed part, its parent becomes invalid too. The next round then removes the parent, without another
    message. Returns None if nothing remains.
    """
    for _ in range(_ROUNDS_MAX):
        data = source.data()
        if not isinstance(data, dict):
            hint = with_space(str(data)) or "`balancer example minimal` prints one to start with"
            message = f"the file must be a mapping of keys, not {described(data)}; {hint}"
            source.problems.append(source.problem((), message))
            return None
        try:
            return File.model_validate(data, context={"base": base, "secrets": secrets})
        except ValidationError as error:
            details = error.errors(include_url=False, include_context=True)
        new = [detail for detail in details if not _is_consequence(detail, source)]
        source.problems += [_explained(detail, source) for detail in new[:PROBLEMS_MAX]]
        for detail in details:
            source.drop(_wrong_part(detail))
    return None


def _is_consequence(detail: ErrorDetails, source: Source) -> bool:
    """Whether a key is missing only because it is invalid, or is written as a word whose hint names it."""
    if detail["type"] != "missing":
        return False
    path: Path = detail["loc"]
    hints = (key_in_section(word, section_of(path)) for word in source.names(path[:-1]))
    return source.given(path) or any(hint.startswith(f"write {path[-1]}") for hint in hints)


def _wrong_part(detail: ErrorDetails) -> Path:
    """Return the smallest part whose removal solves the problem.

    Such a part always exists, because all top-level keys are optional.
    """
    path: Path = detail["loc"]
    return path[:-1] if path[-1:] == (KEY,) or detail["type"] == "missing" else path


def _explained(detail: ErrorDetails, source: Source) -> Problem:
    path: Path = detail["loc"]
    kind = detail["type"]
    value = detail["input"]
    if kind == "value_error":
        return source.problem(path, str(detail["ctx"]["error"]))
    if kind == "extra_forbidden":
        return source.problem((*path, KEY), _unknown_key(path))
    if kind == "missing":
        return source.problem(path[:-1], _missing(path), missing=str(path[-1]))
    if value == "internal" and path[0] == "listeners" and path[2:3] == ("tls",):  # as in Caddy
        return source.problem(path, LOCAL_CERTIFICATE)
    if kind in ("model_type", "dict_type"):
        hint = with_space(str(value)) or _switch(path, str(value)) or _example(path, str(value))
        return source.problem(path, f"{described(value)} is here instead of a mapping of keys; {hint}".rstrip("; "))
    if kind == "list_type":
        return source.problem(path, f"{described(value)} is here instead of a list; write [{_item(value)}]")
    # The schema should not cause any other type of error. If it does, pydantic's own message is shown.
    return source.problem(path, detail["msg"])


def _item(value: object) -> str:
    return str(value) if isinstance(value, str) else "..."


def _switch(path: Path, text: str) -> str:
    """Return advice if the user probably meant `text` to switch a section on or off. Otherwise return ""."""
    found = model_at(File, path)
    if found is None or any(field.is_required() for field in found.model_fields.values()):
        return ""
    if is_off(text):
        return "remove the key"
    return f"write {found.least}" if text.lower() in ("true", "on", "yes", "auto", "enabled") else ""


def _example(path: Path, value: str) -> str:
    """Describe the mapping at `path`: its keys, or an example if users choose the keys themselves."""
    found = model_at(File, path)
    if found is not None:
        return f"its keys are {some_of(found.model_fields)}"
    if is_file_name(value) or value.endswith(".map"):
        return "write its content here, because it cannot be read from a file"
    parent = model_at(File, path[:-1])
    field = parent.model_fields.get(str(path[-1])) if parent is not None else None
    return f"write, for example, {path[-1]}: {field.examples[0]}" if field is not None and field.examples else ""


def _missing(path: Path) -> str:
    parent = model_at(File, path[:-1])
    assert parent is not None  # only models can lack a key
    field = parent.model_fields[str(path[-1])]
    example = f"; write, for example, {path[-1]}: {field.examples[0]}" if field.examples else ""
    return f"is missing: {(field.description or '').partition('. ')[0].rstrip('.').lower()}{example}"


def _unknown_key(path: Path) -> str:
    key = str(path[-1])
    if len(key) > NAME_LENGTH_MAX:
        return f"unknown key {shown(key)}; it has {len(key):,} characters, so look for a missing colon or quote"
    for pattern, words in INSTEAD.items():
        if _matches(pattern, path):
            return f"unknown key {shown(key)}; {words}"
    parent = model_at(File, path[:-1])
    names = list(parent.model_fields) if parent is not None else []
    if spaced := with_space(key):
        return f"unknown key {shown(key)}; {spaced}"
    elsewhere = key_in_section(key, section_of(path)) or _needless_switch(path)
    if not elsewhere and not is_typo(key, names):
        elsewhere = key_here(key) or _header_edit(path) or _longer(key, names) or right_place(path)
    letter = "" if key.isascii() or in_value(key) else f", in Latin letters ({_foreign_letter(key)})"
    return f"unknown key {shown(key)}; {elsewhere or _guess(path, names)}{letter}"


def _guess(path: Path, names: list[str]) -> str:
    """An example saves a round, because the keys inside an unknown key are not checked."""
    key = str(path[-1])
    similar = did_you_mean(key, names, likeness=_KEY_LIKENESS)
    if is_typo(key, names):
        return similar
    place = place_of(path[:-1])
    if place in BY_PLACE and not similar.endswith("?"):
        return f"write, for example, {BY_PLACE[place]}; {similar}"
    return likely_example(key, place) or similar


def _needless_switch(path: Path) -> str:
    """Return advice for a key such as `health_check.enabled`. Otherwise return ""."""
    if len(path) < 2 or path[-1] not in ("enabled", "enable") or section_of(path) == "routes":
        return ""
    parent = model_at(File, path[:-2])
    field = parent.model_fields.get(str(path[-2])) if parent is not None else None
    if field is not None and any(isinstance(each, OrOff) for each in field.metadata):
        return f"remove it, because a section that is written applies; or write {path[-2]}: off"
    return "remove it, because a section that is written applies; or remove the whole section"


def _header_edit(path: Path) -> str:
    """Return advice for the name of a header field that is written without `set`. Otherwise return ""."""
    name = str(path[-1])
    if not name[:1].isupper():
        return ""
    parent = model_at(File, path[:-1])
    edit = f"set: {{{name}: VALUE}}"
    if parent is RouteHeaders:
        return f"write request: {{{edit}}} for backends, or response: {{{edit}}} for clients"
    return f"write {edit}" if parent is HeaderEdits else ""


def _longer(key: str, names: list[str]) -> str:
    """Suggest the names that contain the word `key`, such as `path_prefix` for `prefix`. Return "" for too many."""
    found = [name for name in names if key in name.split("_")]
    if len(found) > 1:
        found = [name for name in found if name.startswith(f"{key}_")]
    return f"did you mean {' or '.join(sorted(found))}?" if 0 < len(found) <= _LONGER_MAX else ""


def _foreign_letter(key: str) -> str:
    """Return the first letter of `key` that is not ASCII, with its name. This letter may look like a Latin letter."""
    letter = next(sign for sign in key if not sign.isascii())
    return f"{shown(letter)} is a {unicodedata.name(letter, 'character without a name').lower()}"


def _matches(pattern: tuple[str, ...], path: Path) -> bool:
    return len(pattern) == len(path) and all(want in ("*", step) for want, step in zip(pattern, path, strict=True))
