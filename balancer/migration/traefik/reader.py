"""Converts the files of Traefik into a plan."""

import os
import re
from typing import Final

from balancer.config.labels.draft import Draft
from balancer.config.labels.middlewares import apply
from balancer.config.labels.options import LabelError
from balancer.migration.layout import note_ipv6
from balancer.migration.logins import close
from balancer.migration.plan import Loss, Match, MigrationError, Place, Plan, Rule
from balancer.migration.source_files import SourceFiles
from balancer.migration.traefik.differences import note_differences
from balancer.migration.traefik.directives import OF_TRANSPORTS, OWN, TABLES, TLS_OPTIONS
from balancer.migration.traefik.files import Entry, TraefikFiles, read
from balancer.migration.traefik.leftovers import account
from balancer.migration.traefik.points import Point, add_tls, names, points_of, section, switch
from balancer.migration.traefik.ports import publish
from balancer.migration.traefik.routers import Routers
from balancer.migration.traefik.services import join_services
from balancer.migration.traefik.tcp import add_tcp, plain_routers, why_left_out
from balancer.migration.traefik.udp import add_udp
from balancer.migration.units import duration, present, seconds
from balancer.migration.variables import Environment
from balancer.migration.words import use
from balancer.migration.yaml_text import flow

_DOCKER: Final = "providers.docker"
_CHAIN: Final = "chain.middlewares"
_OLD: Final = ("docker", "acme", "frontends")  # sections of Traefik 1
_LAST: Final = "no-router"
_VERIFIED: Final = "requireandverifyclientcert"
_NOT_FOR_CLIENTS: Final = ("http.serverstransports", "tls.stores", "tls.certificates", "certificatesresolvers")
"""Kinds of objects that never refuse clients.

In all other objects, an unsupported option causes a 403 for the affected routes.
"""

_LEVELS: Final = {
    **dict.fromkeys(("trace", "debug"), "debug"),
    "info": "",
    **dict.fromkeys(("warn", "warning"), "warning"),
    **dict.fromkeys(("error", "fatal", "panic"), "error"),
}
_FORMATS: Final = {"json": "json", "common": "console"}
_ACCESS_FORMATS: Final = {"json": "", "common": "combined", "genericclf": "combined"}
"""These tables map Traefik's values to ours. "" is our default."""
_STOPPING: Final = {
    "transport.lifecycle.gracetimeout": ("shutdown_grace", 86400),
    "transport.lifecycle.requestacceptgracetimeout": ("shutdown_delay", 3600),
}
"""Maps options of entry points to our key, and to its longest value in seconds."""


def read_traefik(files: SourceFiles, environment: Environment) -> Plan:
    """Return the plan for a file or folder of Traefik. Raises MigrationError."""
    found = read(files, environment)
    plan = Plan("Traefik")
    logs_requests = section(found.own.settings, "accesslog") is not None
    _add_ping(found)
    OWN.use(found.own, plan)
    for kind, table in TABLES.items():
        for entry in found[kind].values():
            table.use(entry, plan)
            if kind == "http.middlewares" and not entry.settings:  # all options of this middleware were left out
                entry.settings[_CHAIN] = ""
            if entry.reason and kind in _NOT_FOR_CLIENTS:
                plan.omit(entry.place, entry.reason, Loss.BROKEN)
    has_docker = section(found.own.settings, _DOCKER) is not None
    join_services(found["tcp.services"], "address")
    streams = found["udp.routers"] or plain_routers(found)
    if not (found["http.routers"] or found["http.middlewares"] or streams or has_docker):
        left_out = found["tcp.routers"].values()
        reasons = [f"{each.place.text} cannot be imported: {why_left_out(each, found)}" for each in left_out]
        reasons = reasons or ["there is no router in it"]
        reasons += ["settings of Traefik 1 are not read"] * any(key.startswith(_OLD) for key in found.own.settings)
        reasons += [f"the files in {place} {files.why_missing(place)}" for place in found.missing]
        reasons += [each.advice for each in plan.omissions if each.loss is Loss.BROKEN]
        raise MigrationError(f"{files.name(files.main)}: {', and '.join(dict.fromkeys(reasons))}")
    if authority := _client_authority(found["tls.options"]):
        found["tls.options"]["default"].reason = ""
    demands = {"default": "", **{name: entry.reason for name, entry in found["tls.options"].items()}}
    for entry in (*found["http.routers"].values(), *found["entrypoints"].values()):
        for name in (*names(entry.settings, "tls.options"), *names(entry.settings, "http.tls.options")):
            entry.reason = entry.reason or demands.get(name, f"there are no TLS options {name}")
    join_services(found["http.services"])
    _add_containers(found, files, plan)
    points = points_of(found, plan)
    routers = Routers(found, points, plan)
    routers.add()
    _add_process_settings(found, plan, logs_requests=logs_requests)
    for point in points.values():
        if point.listener.secure:
            point.listener.tls |= {"client_ca": authority} if authority else {}
            add_tls(point, found, plan)
    account(_in_effect(found, points, plan), plan)
    for point in points.values():
        # If several routers for one host have different TLS options, Traefik uses the default options for all of them.
        # So a problem with the default options closes the whole listener.
        usual = found["tls.options"].get("default", found.own) if point.listener.secure else found.own
        for entry in (point.entry, found.own, usual):
            if entry.reason:
                close(point.listener, entry.place, entry.reason, plan)
    plan.listeners = [point.listener for point in points.values()]
    if "containers" in plan.settings:
        _place_containers(found, points, plan)
    for name, point in points.items():
        if "containers" not in plan.settings and point.entry.settings and not point.listener.rules:
            plan.skip(f"entry point {name}", "no router for HTTP uses it")
    if "containers" in plan.settings:
        routers.check_labels(files.name(files.main))
        _note_priorities(found, plan)
        _note_containers(found, points, plan)
    add_tcp(found, plan)
    add_udp(found, plan)
    publish(found, plan)
    note_differences(found, files.name(files.main), plan)
    _note_sources(found, files, plan)
    note_ipv6(plan)
    for entry in [entry for entries in found.objects.values() for entry in entries.values()]:
        for line in entry.lines.values():
            plan.enclose(entry.place, Place(entry.place.file, line))
    return plan


def _add_ping(found: TraefikFiles) -> None:
    """Add the router with which Traefik answers /ping."""
    ping = section(found.own.settings, "ping")
    if ping is None or switch(ping, "manualrouting"):
        return
    if (name := use(ping.get("entrypoint", "traefik"))) in found["entrypoints"]:
        settings = {"rule": "Path(`/ping`)", "service": "ping@internal", "entrypoints": name, "priority": "9" * 18}
        found["http.routers"].setdefault("ping", Entry(Place(found.own.place.file, 1, "ping"), settings))


def _note_sources(found: TraefikFiles, files: SourceFiles, plan: Plan) -> None:
    service = found.service
    if any(label.startswith("traefik.http.") for label in service.labels.get(service.name, ())):
        plan.advise(f"The service {service.name} has labels itself. Move them to the service that runs the balancer.")
    for place in found.missing:
        plan.advise(f"The files in {place} {files.why_missing(place)}. Import again when it can read them.")
    for text in found.remarks:
        plan.remark(text)


def _add_process_settings(found: TraefikFiles, plan: Plan, *, logs_requests: bool) -> None:
    """Convert the settings for logs and for the stop."""
    own = found.own.settings

    def chosen(option: str, values: dict[str, str]) -> str:
        return values[use(own[option]).lower()] if own.get(option, "").lower() in values else ""

    path = own.get("accesslog.filepath", "")
    # The path may exist only inside the container of Traefik, and `check` refuses a missing folder.
    path = use(path) if os.path.isdir(os.path.dirname(path)) else ""
    kind = chosen("accesslog.format", _ACCESS_FORMATS) if "accesslog.format" in own else "combined"
    # Without Traefik's own settings, it is unknown whether it logs requests.
    access = present(path=path, format=kind) if logs_requests else "off" * bool(found["entrypoints"])
    log = present(level=chosen("log.level", _LEVELS), format=chosen("log.format", _FORMATS), access=access)
    plan.settings |= present(log=log)
    for option, (key, most) in _STOPPING.items():
        texts = [entry.settings[option] for entry in found["entrypoints"].values() if option in entry.settings]
        # Traefik also ends only when its last entry point has stopped.
        if longest := max([seconds(use(text)) or 0 for text in texts if seconds(text) is not None], default=0):
            plan.settings[key] = duration(longest, most=most)


def _in_effect(found: TraefikFiles, points: dict[str, Point], plan: Plan) -> list[Entry]:
    """Return the objects whose unused options are a loss. Without https, for example, certificates have no effect."""
    entries = [found.own, *(point.entry for point in points.values())]
    secure = [point.listener for point in points.values() if point.listener.secure]
    for kind, applies in (
        ("http.serverstransports", True),
        ("tls.options", secure),
        ("tls.stores", secure),
        ("tls.certificates", secure),
        ("certificatesresolvers", any("acme" in listener.tls for listener in secure)),
    ):
        entries += found[kind].values() if applies else ()
        if found[kind] and not applies:
            plan.skip(kind, "no listener uses them")
    return entries


def _client_authority(options: dict[str, Entry]) -> str:
    """If all sites use the same CA file for client certificates, return this file. Otherwise return ""."""
    usual = options.get("default")
    if usual is None or len(options) > 1:
        return ""
    others = [name for name in usual.settings if not name.startswith("clientauth.")]
    kind = usual.settings.get("clientauth.clientauthtype", _VERIFIED).lower()
    files = names(usual.settings, "clientauth.cafiles")
    is_plain = kind == _VERIFIED and len(files) == 1 and not any(TLS_OPTIONS.guard(name) for name in others)
    use(usual.settings.get("clientauth.clientauthtype", ""))
    return files[0] if is_plain else ""


def _add_containers(found: TraefikFiles, files: SourceFiles, plan: Plan) -> None:
    """If Traefik reads the labels of containers, let the balancer read them, too.

    Labels can use middlewares of the files, so these become `file_labels`.
    """
    docker = section(found.own.settings, _DOCKER)
    if docker is None and (found["http.routers"] or found["entrypoints"]):
        return
    if docker is None:
        plan.remark("There are no routers, so the middlewares are for labels of containers, such as auth@file.")
        docker = {"exposedbydefault": "false"}
    if switch(found.own.settings, "serverstransport.insecureskipverify"):
        advice = "containers with the label `server.scheme=https` need a valid certificate"
        plan.omit(found.own.place, advice, Loss.BROKEN)
    if any(f"serverstransport.{option}" in found.own.settings for option in OF_TRANSPORTS):
        plan.omit(found.own.place, "`serversTransport` does not apply to the pools of containers")
    rule = use(docker.get("defaultrule", ""), docker.get("constraints", ""))
    host = re.fullmatch(r"Host\(`\{\{[^}]*\}\}([\w.-]*)`\)", rule)
    if rule and host is None:
        advice = f"{rule}: write the host of containers without a rule as `default_host`"
        plan.omit(found.own.place, advice, Loss.BROKEN)
    elif rule and not re.search(r"\{\{-?\s*(?:normalize\s+)?\.Name\s*-?\}\}", rule):
        plan.omit(found.own.place, f"{rule}: {{name}} of `default_host` is SERVICE-PROJECT with Compose", Loss.BROKEN)
    labels: dict[str, str] = {}
    for name, entry in found["http.middlewares"].items():
        settings = dict(entry.settings)
        if users := _users(settings.get("basicauth.usersfile", ""), found, files):
            del settings["basicauth.usersfile"]  # labels cannot name such a file
            settings["basicauth.users"] = ",".join([*names(settings, "basicauth.users"), *users])
        if plugins := [option for option in settings if option.startswith("plugin.")]:
            settings = {".".join(plugins[0].split(".")[:2]): "true"}  # its options have no use here, and may be secret
        labels |= {f"traefik.http.middlewares.{name}.{option}": value for option, value in settings.items()}
        try:
            if _CHAIN not in settings:
                apply(Draft(name, {"path": ["/"]}), name, settings)
        except LabelError as error:
            absent = settings.get("basicauth.usersfile", "")
            reason = entry.reason or (f"the import finds no users in its usersfile {absent}" if absent else error)
            advice = f"{reason}, so routers of containers with it answer with 403"
            plan.omit(entry.place, advice, Loss.CLOSED)
    written = {
        "api": use(docker.get("endpoint", "")).removesuffix("unix:///var/run/docker.sock"),
        "expose_all": switch(docker, "exposedbydefault") if docker.get("exposedbydefault") else True,
        "published_ports": switch(docker, "usebindportip"),
        "network": use(docker.get("network", "")),
        "default_host": host and f"{{name}}{host[1]}",
        "file_labels": labels,
    }
    plan.settings["containers"] = {key: value for key, value in written.items() if value}


def _users(path: str, found: TraefikFiles, files: SourceFiles) -> list[str]:
    places = files.included(found.service.outside(path)) if path else ()
    return [line for place in places for line in files.read(place).split() if ":" in line]


def _place_containers(found: TraefikFiles, points: dict[str, Point], plan: Plan) -> None:
    """Set which listeners serve the routes of containers.

    Only the default entry points of Traefik serve containers, because labels do not always name an entry point. A
    listener with no list of routes would serve the routes of all other listeners. To prevent this, it gets one route of
    its own.

    If Traefik has constraints, it may ignore some containers. So no container gets routes until the user decides.
    """
    usual = {name: name for name, point in points.items() if point.is_default}
    for name, point in points.items():
        if name not in (*usual, "traefik"):
            advice = "add it to `containers.entry_points` if all labels name their entry points"
            plan.omit(point.entry.place, advice, Loss.BROKEN)
    containers = {**plan.settings.pop("containers"), "entry_points": usual}
    notes = ["Listeners without other routes of this file have this one. The routes of containers come before it."]
    empty = [listener for listener in plan.listeners if not listener.rules]
    if line := found.own.lines.get(f"{_DOCKER}.constraints"):
        advice = "without them, more containers would get routes; if labels have no other reader, write this key"
        plan.omit(Place(found.own.place.file, line, "constraints"), advice, Loss.CLOSED)
        notes = [f"Constraints: {advice}:", f"containers: {flow({**containers, 'before': _LAST})}"]
    elif usual:  # with empty `entry_points`, all listeners would serve containers
        empty = empty if len(empty) < len(plan.listeners) else []
        plan.settings["containers"] = {**containers, **({"before": _LAST} if empty else {})}
    for listener in empty:
        listener.rules.append(Rule(Match(), {"respond": {"status": 404}}, name=_LAST, notes=notes))
    plan.listeners.sort(key=lambda listener: listener not in empty)  # this moves the new route to the end of the file


def _note_priorities(found: TraefikFiles, plan: Plan) -> None:
    """Name the routers that containers probably outrank in Traefik: those for all hosts, or with a lowered priority."""
    redirects = {rule.place for listener in plan.listeners for rule in listener.rules if rule.to_https}
    for entry in (each for each in found["http.routers"].values() if each.place not in redirects):
        rule, priority = entry.settings.get("rule", ""), entry.settings.get("priority", "").strip()
        rank = int(priority) if re.fullmatch(r"-?\d{1,19}", priority) and int(priority) else len(rule)
        if rank < len(rule) or (rank == len(rule) and "Host(" not in rule):
            advice = "it comes before all containers, whatever their priority; `containers.before` changes this"
            plan.omit(entry.place, advice, Loss.BROKEN)


def _note_containers(found: TraefikFiles, points: dict[str, Point], plan: Plan) -> None:
    """Note what changes for containers whose labels the import may not have seen."""
    if found["http.routers"].keys() - {"ping"}:
        plan.remark("The routes of this file come before those of containers, also before longer rules for their host.")
    if any(each.listener.secure and section(each.entry.settings, "http.tls") is None for each in points.values()):
        plan.remark("A router in labels without `tls` also answers https, unless a router with `tls` has its host.")
    if any("response" in each.listener.settings.get("headers", ()) for each in points.values()):
        plan.remark("If labels set a response field of their entry point, their value wins, unlike in Traefik.")
    named = {name for each in found["http.routers"].values() for name in names(each.settings, "service")}
    for name, entry in found["http.services"].items():
        if name not in (*named, *plan.pools) and not entry.is_member:
            plan.omit(entry.place, f"no router of the files uses it; if labels name {name}@file, write it as a pool")
