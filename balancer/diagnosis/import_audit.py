"""Shows what an imported file does with a stranger's request at each protection of the original.

Invariant: the requests come from the original, and the answers from `explain`. Neither comes from the translation. A
protection counts as open only if the original certainly refuses the request, or if its place is unknown.
"""

import re
from collections.abc import Iterator, Mapping
from enum import Enum
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from balancer.config import model
from balancer.diagnosis.explaining.http_way import index_note
from balancer.diagnosis.explaining.listener_choice import protocol_of
from balancer.diagnosis.explaining.question import Question, QuestionError, checked
from balancer.diagnosis.explaining.way import explain
from balancer.diagnosis.host_configs import HostConfigs
from balancer.diagnosis.import_losses import Lost, losses
from balancer.migration.equivalence import config_of
from balancer.migration.importing import Imported
from balancer.migration.plan import Place
from balancer.migration.protections import caddy, haproxy, nginx, traefik
from balancer.migration.protections.probes import (
    ANY_HOST,
    STRANGER,
    Destination,
    Pattern,
    Probe,
    Protection,
    index_probes,
    leaves,
    probes,
)
from balancer.migration.source_files import SourceFiles
from balancer.migration.variables import Environment, guessed_in
from balancer.protocols.http1.network_sets import NETWORK_FILES
from balancer.protocols.http1.network_table import pack, parse_network

_FINDERS: Final = {
    "nginx": nginx.expectations,
    "HAProxy": haproxy.expectations,
    "Caddy": caddy.expectations,
    "Traefik": traefik.expectations,
}
_PROBES_MAX: Final = 16  # for one protection at one address
# A file with more routes than this gets fewer probes, but at least one, so that its import takes only seconds.
_ROUTES_FOR_ALL_PROBES: Final = 50
_SECRET_MIN: Final = 8  # shorter values also occur by chance
_UNFILLED: Final = re.compile(r"\$\{?([A-Za-z_]\w*)")
_UNKNOWN: Final = "the import finds no request that this line certainly refuses"


class Verdict(Enum):
    """Of the verdicts for one line, the user sees the one that comes first here."""

    OPEN = "OPEN"
    CLOSED = "closed"
    REDIRECTED = "redirected"
    UNTESTED = "not tested"


class Finding(Struct, frozen=True):
    place: Place
    verdict: Verdict
    text: str


class Audit(Struct, frozen=True):
    protections: list[Finding]
    lost: list[Lost]


def audit(path: str, imported: Imported, environ: Mapping[str, str]) -> Audit:
    """Compare the result with the original at `path`. Raises MigrationError."""
    config = config_of(imported.text, environ)
    NETWORK_FILES.use({entry: pack([*map(parse_network, each)]) for entry, each in imported.network_files.items()})
    environment = Environment(environ, imported.guesses, fixed=imported.guesses)
    configs = None if config is None else HostConfigs(config)
    by_place: dict[Place, list[Finding]] = {}
    destinations: list[Destination] = []
    for found in _FINDERS[imported.product](SourceFiles(path, imported.allowed_folders), environment):
        place = _without_values(found.place, environment)
        if isinstance(found, Destination):
            destinations.append(replace(found, place=place))
        else:
            by_place.setdefault(place, []).extend(_findings(replace(found, place=place), configs, imported.guesses))
    order = list(Verdict)
    worst = [min(findings, key=lambda each: order.index(each.verdict)) for findings in by_place.values()]
    return Audit(worst, [] if config is None else losses(destinations, imported, config))


def _without_values(place: Place, environment: Environment) -> Place:
    """Put the names of variables back into a line, because their values may be secret."""
    text = place.text
    for name in sorted(environment.copied):
        value = environment.value(name)
        if len(value) >= _SECRET_MIN:  # the end of a long line is cut off, so the beginning of the value counts, too
            text = re.sub(rf"{re.escape(value)}|{re.escape(value[:_SECRET_MIN])}\S*\.\.\.", f"${name}", text)
    return replace(place, text=text)


def _findings(protection: Protection, configs: HostConfigs | None, guesses: Mapping[str, str]) -> Iterator[Finding]:
    place = protection.place
    patterns = " ".join(each.regex.pattern for each in leaves(protection.refuses) if isinstance(each, Pattern))
    for name in guessed_in(patterns, guesses):
        yield Finding(place, Verdict.OPEN, f"the variable {name} says what it protects; set it, and import again")
    for name in _UNFILLED.findall(patterns.replace("\\", "")):
        yield Finding(place, Verdict.OPEN, f"${name} looks like a variable; fill it in, and import again")
    if configs is None or protection.untestable:
        yield Finding(place, Verdict.UNTESTED, protection.untestable or "the new file has errors")
        return
    config = configs.whole
    count = max(_PROBES_MAX * _ROUTES_FOR_ALL_PROBES // max(len(config.routes), _ROUTES_FOR_ALL_PROBES), 1)
    for listener in config.listeners:
        for bind in listener.bind:
            start = Probe(listener.name, bind.text, protocol_of(listener))
            for probe in islice(probes(protection, start), count):
                yield Finding(place, *_tried(probe, listener, configs))
                for index in index_probes(protection, probe):
                    if problem := _open_folder(index, configs):
                        yield Finding(place, Verdict.OPEN, problem)
                for name in guessed_in(probe.host, guesses):
                    verdict, text = _tried(replace(probe, host=ANY_HOST), listener, configs)
                    if verdict is Verdict.OPEN:
                        yield Finding(place, verdict, f"the variable {name} names its host, but is not set: {text}")
    yield Finding(place, Verdict.UNTESTED, _UNKNOWN)


def _open_folder(index: Probe, configs: HostConfigs) -> str:
    """Describe the request for a folder if it gets the protected file `index` without a guard. Otherwise return ""."""
    folder, _, name = index.path.rpartition("/")
    url = f"{index.scheme}://{index.host}{folder}/"
    try:
        question = checked(Question(method=index.method, url=url, client=index.client, listener=index.listener))
        config = configs.of(question)
        routes = {route.name for route in config.routes if _has_index(route, name)}
        found = explain(config, question) if routes else None
    except QuestionError:  # the probe of the file itself reports it
        return ""
    if found is None or found.route not in routes or any(note.startswith(index_note(name)) for note in found.notes):
        return ""
    listener = next(each for each in config.listeners if each.name == index.listener)
    verdict, text = _tried(replace(index, path=f"{folder}/"), listener, configs)
    return f"{text}; its index is {name}" if verdict is Verdict.OPEN else ""


def _has_index(route: model.Route, name: str) -> bool:
    return isinstance(route.action, model.FilesAction) and name in route.action.index and route.rewrite is None


def _tried(probe: Probe, listener: model.Listener, configs: HostConfigs) -> tuple[Verdict, str]:
    url = f"{probe.scheme}://{probe.host}{probe.path if listener.is_http else ''}"
    request = f"{probe.method} {url}" if listener.is_http else url
    request += f" at {probe.bind}" + ("" if probe.client == STRANGER else f" from {probe.client}")
    if listener.tls is not None and listener.tls.client_ca and listener.tls.client_auth != "optional":
        return Verdict.CLOSED, f"{request}: the handshake needs a client certificate"
    try:
        question = checked(Question(method=probe.method, url=url, client=probe.client, listener=listener.name))
        found = explain(configs.of(question), question)
    except QuestionError as error:
        return Verdict.UNTESTED, str(error)
    action = found.action
    assert action is not None
    if any(gate.kind == "forward_auth" and gate.verdict == "assumed" for gate in found.gates):
        return Verdict.CLOSED, f"{request}: the login service decides"
    if action.kind == "redirect":
        return Verdict.REDIRECTED, f"{request}: {action.status} to {action.location}"
    if action.kind == "refusal" or (action.status or 0) >= 400:
        return Verdict.CLOSED, f"{request}: {action.status or 'refused'}"
    return Verdict.OPEN, f"{request}: route {found.route}, {action.text}"
