"""Checks of a pool: its backends, their names and weights, TLS and timeouts."""

from collections.abc import Collection, Iterator, Mapping

from balancer.config.checks.headers import values
from balancer.config.checks.queue import check_fair_by
from balancer.config.checks.resilience import check_resilience, written
from balancer.config.checks.role_advice import checks_own_port, pools_of_tcp
from balancer.config.model import IGNORE_WEIGHTS, SERVICE
from balancer.config.reading.source import Path, Source
from balancer.config.schema import addresses
from balancer.config.schema.fastcgi import FastCgi
from balancer.config.schema.fields import located
from balancer.config.schema.file import File
from balancer.config.schema.pool_tls import PoolTls
from balancer.config.schema.pools import Backend, BackendsFrom, Pool
from balancer.config.schema.scalars import shown
from balancer.errors import Problem

_WEIGHTED_FORMS = {"round_robin": "weighted", "random": "weighted_random"}


def check_pool(name: str, pool: Pool, source: Source, base: str) -> Iterator[Problem]:
    place: Path = ("pools", name)
    if not pool.backends and pool.backends_from is None and not source.damaged((*place, "backends")):
        yield source.problem(
            (*place, "backends"), "the pool has no backends, so its requests get 503; add some", warning=True
        )
    first: dict[str, int] = {}
    for index, backend in enumerate(pool.backends):
        spot = (*place, "backends", index)
        identity = backend.name or backend.address
        other = first.setdefault(identity, index)
        if other != index:
            line = source.line((*place, "backends", other), seen_from=spot)
            yield source.problem(
                spot, f"there is a backend {shown(identity)} in {line}; give one of the two another name"
            )
        scheme, _, _ = source.written((*spot, "address")).lower().partition("://")
        if pool.tls is not None and scheme in ("http", "ws"):
            yield source.problem(
                spot, f"{scheme}:// contradicts `tls` of the pool; write {backend.address}, or remove `tls`"
            )
        yield from _backend_path(backend, spot, pool, source, base)
    yield from _former_backends(pool, place, source)
    if pool.backends_from is not None and not source.damaged((*place, "backends_from")):
        yield from _backends_from(pool.backends_from, (*place, "backends_from"), source)
    yield from _weights(pool, place, source)
    yield from _order(pool, place, source)
    only_backups = pool.backends and pool.backends_from is None and all(backend.backup for backend in pool.backends)
    if only_backups and not source.damaged((*place, "backends")):
        yield source.problem(
            (*place, "backends"), "all of them are backups; at least one must serve normally, so remove its `backup`"
        )
    yield from _waiting(pool, place, source)
    yield from check_fair_by(pool, place, source)
    if pool.fastcgi is not None:
        yield from _fastcgi(pool, pool.fastcgi, place, source)
        if pool.health_check is not None and pool.health_check.type == "http":
            pool = pool.model_copy(update={"health_check": None})  # the problem of the health check is already reported
    if pool.protocol == "http2":
        yield from _http2(pool, place, source)
    elif source.given((*place, "http2")) and not any(source.damaged((*place, key)) for key in ("http2", "protocol")):
        yield source.problem((*place, "http2"), "has no effect with HTTP/1.1; write protocol: http2, or remove it")
    yield from check_resilience(pool, place, source)
    if pool.tls is not None:
        yield from _pool_tls(pool.tls, (*place, "tls"), source)
    if pool.health_check is not None and pool.health_check.tls is not None:
        yield from _pool_tls(pool.health_check.tls, (*place, "health_check", "tls"), source)


def check_former_pools(file: File, source: Source) -> Iterator[Problem]:
    claims: dict[Path, tuple[str, str]] = {
        ("pools", name, "was"): (name, pool.was) for name, pool in file.pools.items() if pool.was
    }
    return _former_names("pool", claims, file.pools, source)


def _former_backends(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    names = [backend.name or addresses.normal_name(backend.address) for backend in pool.backends]
    claims: dict[Path, tuple[str, str]] = {}
    for index, backend in enumerate(pool.backends):
        spot = (*place, "backends", index, "was")
        if backend.was and backend.address.startswith(SERVICE):
            yield source.problem(spot, "the servers of SRV records get their names from DNS; remove `was`")
        elif backend.was:
            claims[spot] = (names[index], backend.was)
    yield from _former_names("backend", claims, set(names), source)


def _former_names(
    kind: str, claims: Mapping[Path, tuple[str, str]], in_use: Collection[str], source: Source
) -> Iterator[Problem]:
    """Check that each former name has one heir. `claims` has the present and the former name for each `was`."""
    heirs: dict[str, str] = {}
    for spot, (name, was) in claims.items():
        if was == name:
            yield source.problem(spot, f"{shown(was)} is the present name; write the former one, or remove `was`")
        elif was in in_use:
            yield source.problem(spot, f"there is still a {kind} {shown(was)}; rename that one, or remove `was`")
        elif (heir := heirs.setdefault(was, name)) != name:
            yield source.problem(spot, f"the {kind} {shown(heir)} already continues {shown(was)}; remove one `was`")


def _backends_from(section: BackendsFrom, place: Path, source: Source) -> Iterator[Problem]:
    service = section.kubernetes
    if service is None:
        if section.prefix is None:
            yield source.problem(
                place, "has no source; write, for example, {prefix: /services/api/} or {kubernetes: shop}"
            )
    elif section.prefix is not None:
        yield source.problem(place, "has two sources; keep either prefix or kubernetes")
    elif service.context is not None and service.kubeconfig is None:
        yield source.problem(
            (*place, "kubernetes", "context"), "is a part of a kubeconfig; add kubeconfig, or remove it"
        )


def check_scripts(file: File, source: Source) -> Iterator[Problem]:
    """Check that each FastCGI pool has a script folder: either its own, or the folder in `files` of its routes."""
    for route in file.routes:
        split = () if route.split is None else route.split.pools
        for name in {route.pool or "", route.fallback or "", *split, *route.function_pools}:
            fastcgi = file.pools[name].fastcgi if name in file.pools else None
            if fastcgi is not None and fastcgi.root is None and not source.damaged(("pools", name, "fastcgi")):
                yield source.problem(
                    ("pools", name, "fastcgi"),
                    f"the route {shown(route.name)} leads here without `files`, so the folder of the scripts is "
                    "unknown; write fastcgi: {root: /var/www/html}",
                )


def check_grpc_health(file: File, source: Source) -> Iterator[Problem]:
    """Warn if a gRPC check would pass at a port that cannot read the pool's requests."""
    by_tcp = pools_of_tcp(file.listeners.values())
    for name, pool in file.pools.items():
        place: Path = ("pools", name)
        if pool.health_check is None or pool.health_check.type != "grpc" or not checks_own_port(pool):
            continue
        if pool.fastcgi is not None:
            yield source.problem(
                (*place, "health_check"), "a FastCGI backend does not answer gRPC calls; write health_check: tcp"
            )
        elif name not in by_tcp and not source.given((*place, "protocol")):
            yield source.problem(
                (*place, "health_check"),
                "the check speaks gRPC, but requests go to the same port with HTTP/1.1; write protocol: http2 in the "
                "pool, or protocol: http1 if the backends speak both",
                warning=True,
            )


def _http2(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    if pool.fastcgi is not None:
        yield source.problem((*place, "protocol"), "a pool speaks either HTTP/2 or FastCGI; remove this or `fastcgi`")
    if pool.proxy_protocol != "off":
        yield source.problem(
            (*place, "proxy_protocol"),
            "does not work with http2, whose connections carry the requests of many clients; remove it, because the "
            "backends get the client's address in X-Forwarded-For",
        )


def _fastcgi(pool: Pool, fastcgi: FastCgi, place: Path, source: Source) -> Iterator[Problem]:
    for name, text in fastcgi.params.items():
        yield from values(text, (*place, "fastcgi", "params", name), source)
    if pool.health_check is not None and pool.health_check.type == "http":
        yield source.problem(
            (*place, "health_check"), "a FastCGI backend does not answer HTTP requests; write health_check: tcp"
        )


def _backend_path(backend: Backend, spot: Path, pool: Pool, source: Source, base: str) -> Iterator[Problem]:
    if not backend.address.startswith("unix:"):
        return
    try:
        path = backend.address.removeprefix("unix:")
        addresses.unix_path(located(path, base) if path else "")
    except ValueError as error:
        yield source.problem((*spot, "address"), str(error))
    if pool.host == "backend":
        yield source.problem(
            (*spot, "address"), "a Unix socket has no host to send; set the pool's host to keep or to a name"
        )
    of_check = None if pool.health_check is None else pool.health_check.tls
    for name, tls in (("tls", pool.tls), ("health_check.tls", of_check)):
        if tls is not None and tls.verify and tls.server_name is None:
            yield source.problem(
                (*spot, "address"), f"a Unix socket has no name to verify; set server_name in the pool's {name}"
            )


def _weights(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    weights = [backend.weight for backend in pool.backends]
    if weights and not any(weights):
        yield source.problem(
            (*place, "backends"), "every weight is 0, so its requests get 503; give one a weight above 0", warning=True
        )
    advice = _unequal_weights_advice(pool)
    if not advice:
        return
    for is_backup in (False, True):  # backups share traffic only with each other
        tier = [index for index, each in enumerate(pool.backends) if each.backup is is_backup]
        serving = {index: weights[index] for index in tier if weights[index]}
        if len(set(serving.values())) > 1:
            heaviest = max(serving, key=serving.__getitem__)
            yield source.problem((*place, "backends", heaviest, "weight"), advice, may_be_stored=True)
            return


def _unequal_weights_advice(pool: Pool) -> str:
    """Return why the written strategy contradicts different weights, or ""."""
    if "strategy" not in pool.model_fields_set or (pool.sticky is not None and pool.sticky.by == "address"):
        return ""
    if pool.strategy in IGNORE_WEIGHTS:
        return f"the strategy {pool.strategy} ignores all weights except 0; remove them, or write strategy: weighted"
    if weighted := _WEIGHTED_FORMS.get(pool.strategy):
        return f"the strategy {pool.strategy} is for equal weights; write strategy: {weighted}, or remove the weights"
    return ""


def _order(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    if pool.strategy != "first":
        if pool.close_on_failback and pool.backends_from is None and not any(each.backup for each in pool.backends):
            message = "has no effect without a standby; add a backend with backup: true, or write strategy: first"
            yield source.problem((*place, "close_on_failback"), message, warning=True)
        return
    if pool.slow_start is not None:
        message = "has no effect with the strategy first, which never divides traffic; remove it"
        yield source.problem((*place, "slow_start"), message, warning=True)
    if pool.hedge is not None:
        message = "sends requests to a second backend while the first one works; remove it if only one may serve"
        yield source.problem((*place, "hedge"), message, warning=True)


def _pool_tls(tls: PoolTls, place: Path, source: Source) -> Iterator[Problem]:
    for one, other in (("cert", "key"), ("key", "cert")):
        if source.given((*place, one)) and not source.given((*place, other)):
            yield source.problem((*place, one), f"{one} has no effect without {other}; add {other}, or remove {one}")
    if tls.ca is not None and not tls.verify:
        yield source.problem((*place, "ca"), "has no effect while verify is false; remove one of the two", warning=True)


def _waiting(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    timeouts = pool.timeouts
    spot = (*place, "timeouts", "attempt")
    right = not source.damaged(spot) and not source.damaged((*place, "timeouts", "connect"))
    if right and timeouts.attempt is not None and timeouts.attempt < timeouts.connect:
        yield source.problem(
            spot,
            f"is shorter than connect ({written(timeouts.connect)}); make it longer, or connect shorter",
            warning=True,
        )
    if pool.queue_timeout is None and source.given((*place, "queue_max")):
        yield source.problem(
            (*place, "queue_max"), "has no effect while queue_timeout is off; remove one of the two", warning=True
        )
