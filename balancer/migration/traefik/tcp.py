"""Converts the TCP routers of Traefik that take all connections of an entry point, with their health checks.

Invariant: a router gets a listener only if every option of it, its entry points and its service is understood.
"""

import re
from typing import Any, Final

from balancer.config.labels.options import Options
from balancer.config.labels.services import with_traefik_defaults
from balancer.migration.logins import close
from balancer.migration.plan import Listener, Loss, Plan
from balancer.migration.traefik.files import Entry, TraefikFiles
from balancer.migration.traefik.points import names, section, tcp_address
from balancer.migration.traefik.services import servers_of
from balancer.migration.traefik.udp import add_pool
from balancer.migration.units import present

_OF_SERVICE: Final = re.compile(
    r"loadbalancer\.(?:servers\[\d+\]\.(?:address|weight)"
    r"|healthcheck(?:\.(?:send|expect|port|timeout|(?:unhealthy)?interval))?)"
)


def plain_routers(found: TraefikFiles) -> list[Entry]:
    return [router for router in found["tcp.routers"].values() if _is_plain(router, found)]


def _is_plain(router: Entry, found: TraefikFiles) -> bool:
    if router.settings.keys() != {"rule", "entrypoints", "service"} or router.settings["rule"] != "HostSNI(`*`)":
        return False
    service = found["tcp.services"].get(_service_of(router))
    if service is None or not servers_of(service) or not all(map(_OF_SERVICE.fullmatch, service.settings)):
        return False
    others = [names(each.settings, "entrypoints") for each in found["tcp.routers"].values() if each is not router]
    own = names(router.settings, "entrypoints")
    for name in own:
        point = found["entrypoints"].get(name)
        if point is None or point.reason or point.settings.keys() != {"address"} or not tcp_address(point):
            return False
        if any(name in named or not named for named in others):
            return False
    return bool(own)


def why_left_out(router: Entry, found: TraefikFiles) -> str:
    service = found["tcp.services"].get(_service_of(router))
    advice = "write a listener with `tcp` for it"
    return f"{service.reason}; {advice}" if service is not None and service.reason else advice


def _service_of(router: Entry) -> str:
    return router.settings.get("service", "").removesuffix("@file")


def add_tcp(found: TraefikFiles, plan: Plan) -> None:
    """Call this after the pools for HTTP have their names."""
    for router in found["tcp.routers"].values():
        if not _is_plain(router, found):
            plan.omit(router.place, why_left_out(router, found), Loss.BROKEN)
            continue
        service = found["tcp.services"][_service_of(router)]
        pool = add_pool(_service_of(router), service, plan)
        plan.pools[pool].settings |= {**_checks(service), "tunnel_idle": "off"}
        for name in names(router.settings, "entrypoints"):
            point = found["entrypoints"][name]
            listener = Listener(name, [tcp_address(point)], settings={"tcp": pool}, place=point.place)
            plan.streams.append(listener)
            if found.own.reason:
                close(listener, found.own.place, found.own.reason, plan)


def _checks(service: Entry) -> dict[str, Any]:
    written = section(service.settings, "loadbalancer.healthcheck")
    if written is None:
        return {}
    options = Options(written)
    expected = written.get("expect", "")
    check = present(
        type="tcp",
        send=expected and written.get("send", ""),  # without `expect`, Traefik waits for no answer
        expect_text=expected,
        port=options.text("port"),
        interval=options.duration("interval"),
        fast_interval=options.duration("unhealthyinterval"),
        timeout=options.duration("timeout"),
    )
    pool = with_traefik_defaults({"health_check": check})
    return {key: pool[key] for key in ("health_check", "panic_threshold")}
