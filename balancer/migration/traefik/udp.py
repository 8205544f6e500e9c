"""Converts the UDP entry points of Traefik into listeners, and the services of their routers into pools."""

from typing import Any, Final

from balancer.migration.logins import close
from balancer.migration.names import clean, unique
from balancer.migration.plan import Listener, Loss, Plan, Pool
from balancer.migration.traefik.files import Entry, TraefikFiles
from balancer.migration.traefik.points import names, udp_address
from balancer.migration.traefik.services import join_services, servers_of
from balancer.migration.units import duration, seconds

_TIMEOUT: Final = 3  # the default of `udp.timeout`, in seconds
_SHORT: Final = "idle: Traefik's default. Remove it if clients pause longer, as with a VPN. For DNS, add `mode: query`."


def add_udp(found: TraefikFiles, plan: Plan) -> None:
    """Add a listener for each UDP entry point with a router. Call this after the pools for HTTP have their names."""
    join_services(found["udp.services"], "address")
    points = {name: entry for name, entry in found["entrypoints"].items() if udp_address(entry)}
    chosen: dict[str, Entry] = {}
    for _, router in sorted(found["udp.routers"].items(), reverse=True):  # Traefik uses the last name
        named = names(router.settings, "entrypoints") or list(points)
        for name in named or [""]:
            if name not in points:
                advice = "the address of its UDP entry point is not known; import traefik.yml, or write a listener"
                plan.omit(router.place, f"{advice} with `udp`", Loss.BROKEN)
            elif chosen.setdefault(name, router) is not router:
                plan.omit(router.place, f"the entry point {name} has one router, which is {chosen[name].place.text}")
    pools: dict[str, str] = {}  # by service
    for name, point in points.items():
        if name not in chosen:
            plan.omit(point.place, "no router for UDP uses it")
            continue
        router = chosen[name]
        service = "".join(names(router.settings, "service")[:1])
        if service not in pools:
            pools[service] = add_pool(service, found["udp.services"].get(service), plan)
        if not pools[service]:
            advice = "its service has no servers with an address; write a listener with `udp`, and a pool"
            plan.omit(router.place, advice, Loss.BROKEN)
            continue
        plan.streams.append(listener := _listener(name, point, pools[service], plan))
        for entry in (found.own, point, router):
            if entry.reason:
                close(listener, entry.place, entry.reason, plan)


def _listener(name: str, point: Entry, pool: str, plan: Plan) -> Listener:
    text = point.settings.get("udp.timeout", "")
    timeout = seconds(text)
    if text and timeout is None:
        plan.omit(point.place, f"`{text}` of `udp.timeout` is no duration; write `udp.idle` of the listener")
    udp = {"pool": pool, "idle": duration(timeout or _TIMEOUT, least=1)}
    notes = [] if timeout else [_SHORT]
    return Listener(name, [udp_address(point)], settings={"udp": udp}, place=point.place, notes=notes)


def add_pool(service: str, entry: Entry | None, plan: Plan) -> str:
    """Return the name of the pool, or "" if the service has no servers."""
    weights = {} if entry is None or entry.reason else servers_of(entry)
    if entry is None or not weights:
        if entry is not None and entry.reason:
            plan.omit(entry.place, entry.reason, Loss.BROKEN)
        return ""
    settings: dict[str, Any] = {"backends": list(weights)}
    if len(set(weights.values())) > 1:
        backends = [{"address": address, "weight": weight} for address, weight in weights.items()]
        settings = {"strategy": "weighted", "backends": backends}
    name = unique(clean(service), plan.pools)
    plan.pools[name] = Pool(settings, entry.place)
    return name
