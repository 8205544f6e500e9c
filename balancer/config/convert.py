"""Converts a validated file into the plain structures of the daemon. This module checks nothing."""

from collections.abc import Sequence
from urllib.parse import urlsplit

import msgspec

from balancer.config import model
from balancer.config.model.config import SCHEME
from balancer.config.model.errors import BUILT_IN
from balancer.config.model.tcp_routes import for_tcp
from balancer.config.model.value_names import named
from balancer.config.schema import addresses
from balancer.config.schema.access import without_off
from balancer.config.schema.access_log import listener_log, log_path, plain_access_log
from balancer.config.schema.base import same
from balancer.config.schema.cache import plain_cache, plain_store
from balancer.config.schema.containers import api_address
from balancer.config.schema.coordination import Coordination, ZooKeeper
from balancer.config.schema.errors import ErrorPages
from balancer.config.schema.fields import content_located, located
from balancer.config.schema.file import File
from balancer.config.schema.floating import plain_floating
from balancer.config.schema.forward_auth import plain_services
from balancer.config.schema.functions import plain_function
from balancer.config.schema.listeners import BindForm, Listener
from balancer.config.schema.match import plain_match
from balancer.config.schema.pools import Backend, BackendsFrom, Pool
from balancer.config.schema.rate_limits import plain_limits
from balancer.config.schema.routes import Rewrite, Route, Split
from balancer.config.schema.tables import plain_table
from balancer.config.schema.tcp_pools import http_pools, pools_of, tcp_pools, udp_pools
from balancer.config.schema.tokens import plain_jwt, plain_oidc


def plain_bind(form: BindForm, base: str, mode: int = 0o666, *, udp: bool = False) -> model.Bind:
    """Convert an address to listen on. `mode` is the default file mode of a Unix socket."""
    if form.path is not None:
        return model.Bind(path=located(form.path, base), mode=mode if form.mode is None else form.mode)
    host, port = addresses.bind_address(form.address or "")
    return model.Bind(host=host, port=port, udp=udp)


def _marked(bind: model.Bind, file: File) -> model.Bind:
    floats = file.floating_address is not None and bind.host in file.floating_address.addresses
    return msgspec.structs.replace(bind, floats=floats)


def _metrics(file: File, base: str) -> model.Metrics | None:
    if file.metrics is None:
        return None
    return model.Metrics(bind=tuple(_marked(plain_bind(form, base), file) for form in file.metrics.bind))


def _admin(file: File, base: str) -> model.Admin:
    first, *further = (_marked(plain_bind(form, base, 0o600), file) for form in file.admin.bind)
    return same(file.admin, model.Admin, base, bind=first, further_binds=tuple(further))


def _listener(name: str, file: File, routes: tuple[str, ...], base: str) -> model.Listener:
    listener = file.listeners[name]
    udp = listener.udp
    served = set(routes if listener.served is None else listener.served)
    plain = set(() if listener.redirect_to_https is None else listener.routes or ())
    http2 = {name for name, pool in file.pools.items() if pool.protocol == "http2"}
    carries_calls = bool(http2) and any(
        one.enabled and one.name in served and http2 & pools_of(one) for one in file.routes
    )
    return same(
        listener,
        model.Listener,
        base,
        name=name,
        bind=tuple(_marked(plain_bind(form, base, udp=udp is not None), file) for form in listener.bind),
        udp=None if udp is None else same(udp, model.Udp, idle=udp.effective_idle),
        routes=tuple(name for name in routes if name in served),
        plain_routes=tuple(name for name in routes if name in plain),
        http2=same(listener.effective_http2(carries_calls=carries_calls), model.Http2),
        http3=same(listener.http3 if listener.is_http else None, model.Http3),
        hosts={name: same(host.headers, model.RouteHeaders) for name, host in file.hosts.items()},
        maps={name: plain_table(table) for name, table in file.maps.items()},
        rate_limits=plain_limits(listener.rate_limits, file.rate_limits),
        forward_auth=plain_services(listener.forward_auth),
        jwt=plain_jwt(listener.jwt, base),
        oidc=plain_oidc(listener.oidc, base),
        token_values=_token_values([listener, *(route for route in file.routes if route.name in served)]),
        error_pages=_error_pages(listener.error_pages, base),
        access_log=listener_log(listener.access_log, file.log.access, file.plain_conditions, base),
    )


def _token_values(parts: list[Listener | Route]) -> tuple[str, ...]:
    logins = [login for part in parts for login in part.jwt if login.issuer]
    names = {f"header.{login.from_header.lower()}" for login in logins}
    names |= {f"cookie.{login.from_cookie}" for login in logins if login.from_cookie}
    names |= {"header.cookie" for part in parts if part.oidc is not None and part.oidc.issuer}
    return tuple(sorted(names))


def _error_pages(section: ErrorPages | None, base: str) -> model.ErrorPages | None:
    if section is None:
        return None
    pages = {
        key: page if page in (None, BUILT_IN) else content_located(page, base) for key, page in section.pages.items()
    }
    return model.ErrorPages(pages=pages, replaced=section.replaced)


def _shares(split: Split, file: File) -> model.SharesAction:
    """A session by address has no cookie that could name its pool."""
    action = same(split, model.SharesAction)
    sections = [file.pools[name].sticky for name in action.serving if name in file.pools]
    if action.by is None and any(each is not None and each.by == "address" for each in sections):
        return msgspec.structs.replace(action, by="{client}")
    return action


def _action(route: Route, file: File, base: str) -> model.Action:
    if route.files is not None:
        extension = route.files.default_extension or ""
        return same(route.files, model.FilesAction, base, default_extension=extension, otherwise=route.pool)
    if route.split is not None and route.split.weights:
        return _shares(route.split, file)
    if route.split is not None:
        return same(route.split, model.SplitAction)
    if route.redirect is not None:
        return same(route.redirect, model.RedirectAction)
    if route.respond is not None:
        return same(route.respond, model.RespondAction)
    return model.PoolAction(pool=route.pool or "")


def _rewrite(rewrite: Rewrite | None, path_regex: str | None) -> model.Rewrite | None:
    if rewrite is None:
        return None
    of_route = rewrite.regex is None and any(not name.startswith("python.") for name in named(rewrite.to or ""))
    regex = path_regex if of_route else rewrite.regex
    return same(rewrite, model.Rewrite, strip_prefix=rewrite.strip_prefix or "", regex=regex, must_match=of_route)


def _route(route: Route, file: File, base: str) -> model.Route:
    log, match = route.access_log, plain_match(route.match, file.plain_conditions)
    return same(
        route,
        model.Route,
        base,
        match=match,
        action=_action(route, file, base),
        rewrite=_rewrite(route.rewrite, match.path_regex),
        timeouts={name: getattr(route.timeouts, name) for name in sorted(route.timeouts.model_fields_set)},
        cache=plain_cache(route.cache),
        unlimited=route.exempt,
        rate_limits=plain_limits(route.rate_limits, file.rate_limits),
        lifted=route.lifted,
        allow=without_off(route.allow),
        deny=without_off(route.deny),
        forward_auth=plain_services([service for service in route.forward_auth if service.pool is not None]),
        python=plain_function(route.python, base),
        jwt=plain_jwt(route.jwt, base),
        oidc=plain_oidc(route.oidc, base),
        error_pages=_error_pages(route.error_pages, base),
        access_log=None if log is None else plain_access_log(log, file.plain_conditions, base),
    )


def _backend(backend: Backend, base: str) -> model.Backend:
    host, port, path, service = "", 0, "", ""
    if backend.address.startswith(model.SERVICE):
        service = addresses.service(backend.address.removeprefix(model.SERVICE))
    elif backend.address.startswith("unix:"):
        path = located(backend.address.removeprefix("unix:"), base)
    else:
        host, port = addresses.backend_address(backend.address)
    return model.Backend(
        name=backend.name or addresses.normal_name(backend.address),
        was=backend.was or "",
        host=host,
        port=port,
        path=path,
        service=service,
        weight=backend.weight,
        max_connections=backend.max_connections,
        backup=backend.backup,
        check_port=backend.check_port,
    )


def _health_check(pool: Pool, base: str) -> model.HealthCheck | None:
    check = pool.health_check
    if check is None:
        return None
    named = None if pool.host in ("keep", "backend") else pool.host
    confirms_role = check.role is not None and "healthy_after" not in check.model_fields_set
    implies_post = bool(check.body) and "method" not in check.model_fields_set
    return same(
        check,
        model.HealthCheck,
        method="POST" if implies_post else check.method,
        healthy_after=1 if confirms_role else check.healthy_after,
        host=check.host or named,
        tls=same(check.tls, model.PoolTls, base) if "tls" in check.model_fields_set else "pool",
        fast_interval=min(check.fast_interval, check.interval),
    )


def _backends_from(section: BackendsFrom | None, base: str) -> model.BackendsFrom | None:
    return None if section is None else same(section, model.BackendsFrom, base, prefix=section.prefix or "")


def _sticky(pool: Pool, base: str) -> model.Sticky | None:
    if pool.sticky is None:
        return None
    has_written_rule = pool.retry is not None and "when" in pool.retry.model_fields_set
    return same(pool.sticky, model.Sticky, base, retries_elsewhere=has_written_rule)


def _with_defaults_of_first(made: model.Pool, pool: Pool, *, is_http: bool) -> model.Pool:
    """Only one server should get writes. So no single request fails over, unless its connection is refused.

    With TCP and UDP, the balancer cannot tell a failing server from a client that it rejects, so nothing is ejected.
    """
    replace = msgspec.structs.replace
    if made.retry is not None and pool.retry is not None and "when" not in pool.retry.model_fields_set:
        made = replace(made, retry=replace(made.retry, when=("connect_failure",)))
    detection, written = made.outlier_detection, pool.outlier_detection
    if detection is not None and written is not None:
        is_default = "outlier_detection" not in pool.model_fields_set
        if is_default and not is_http:
            detection = replace(detection, mode="observe")
        elif "max_ejected" not in written.model_fields_set:  # idle standbys cannot show that they work
            detection = replace(detection, max_ejected=1.0)
        made = replace(made, outlier_detection=detection, has_detection_of_first=is_default)
    if made.panic_is_auto:
        made = replace(made, panic_threshold=0.0, panic_is_auto=False)
    return made


def _pool(name: str, pool: Pool, base: str, *, is_http: bool) -> model.Pool:
    panic_is_auto = pool.panic_threshold == "auto"
    made = same(
        pool,
        model.Pool,
        base,
        name=name,
        was=pool.was or "",
        backends=tuple(_backend(backend, base) for backend in pool.backends),
        backends_from=_backends_from(pool.backends_from, base),
        health_check=_health_check(pool, base),
        panic_threshold=model.Pool(name=name).panic_threshold if panic_is_auto else pool.panic_threshold,
        panic_is_auto=panic_is_auto,
        queue_timeout_is_default="queue_timeout" not in pool.model_fields_set,
        queue_max_is_default="queue_max" not in pool.model_fields_set,
        strategy_is_default="strategy" not in pool.model_fields_set,
        sticky=_sticky(pool, base),
        body_idle_is_written="body_idle" in pool.timeouts.model_fields_set,
        buffer_requests=None if pool.buffer_requests == "auto" else pool.buffer_requests,
        buffer_requests_is_auto=pool.buffer_requests == "auto",
    )
    if made.is_ordered:
        made = _with_defaults_of_first(made, pool, is_http=is_http)
    if made.protocol == "http2" and made.tls is not None:
        return msgspec.structs.replace(made, tls=msgspec.structs.replace(made.tls, http2=True))
    return made


def _pools(file: File, base: str) -> list[model.Pool]:
    streams = tcp_pools(file) | udp_pools(file)
    pools = {name: _pool(name, pool, base, is_http=name not in streams) for name, pool in file.pools.items()}
    for name in udp_pools(file) & pools.keys():
        source = pools[name].backends_from
        if source is not None and source.kubernetes is not None:
            protocols = ("TCP", "UDP") if name in tcp_pools(file) | http_pools(file) else ("UDP",)
            service = msgspec.structs.replace(source.kubernetes, protocols=protocols)
            pools[name] = msgspec.structs.replace(pools[name], backends_from=model.BackendsFrom(kubernetes=service))
    return list(pools.values())


def _only_for_tcp(pool: model.Pool) -> model.Pool:
    """Return the pool for TCP connections. Its TLS handshakes do not announce HTTP to the backends."""
    return (
        pool if pool.tls is None else msgspec.structs.replace(pool, tls=msgspec.structs.replace(pool.tls, http=False))
    )


def _coordination(section: Coordination | None, base: str) -> model.Coordination | None:
    if section is None:
        return None
    embedded = None
    if section.embedded is not None:
        from_file = section.embedded
        client = addresses.bind_address(from_file.client)
        # If `members` has no entry for this member, another check reports it.
        members = from_file.by_name
        own = members.get(from_file.name or "")
        peer = client if own is None else addresses.backend_address(own)
        if from_file.bind is not None:
            peer = addresses.bind_address(from_file.bind)
        embedded = same(
            from_file,
            model.EmbeddedCluster,
            base,
            members=members,
            automatic=bool(from_file.seeds),
            seeds=tuple(from_file.seeds),
            client=model.Bind(host=client[0], port=client[1]),
            peer=model.Bind(host=peer[0], port=peer[1]),
            zookeeper=_zookeeper(from_file.zookeeper),
        )
    return model.Coordination(embedded=embedded, etcd=same(section.etcd, model.Etcd, base))


def _zookeeper(section: ZooKeeper | None) -> model.ZooKeeper | None:
    if section is None:
        return None
    host, port = addresses.bind_address(section.bind)
    return same(section, model.ZooKeeper, bind=model.Bind(host=host, port=port))


def _workers(file: File, cores: int) -> int:
    if not file.listeners:
        return 0  # without listeners, the machine is only a member of a cluster and needs no workers
    return cores if file.workers == "auto" else int(file.workers)


def convert(file: File, cores: int, base: str, all_routes: Sequence[str] | None = None) -> model.Config:
    """If `file` is an excerpt, `all_routes` has the names of all enabled routes, for its listeners."""
    enabled = [route for route in file.routes if route.enabled]
    routes = tuple(route.name for route in enabled) if all_routes is None else tuple(all_routes)
    streams = tcp_pools(file) - http_pools(file)
    return same(
        file,
        model.Config,
        base,
        workers=_workers(file, cores),
        log=same(file.log, model.Log, access=log_path(file.log.access, base)),
        admin=_admin(file, base),
        metrics=_metrics(file, base),
        tracing=same(file.tracing, model.Tracing, base),
        notify=file.notify and same(file.notify, model.Notify, base, url=file.notify.url or ""),
        include=tuple(located(pattern, base) for pattern in file.include if not pattern.startswith(SCHEME)),
        cache=plain_store(file.cache),
        coordination=_coordination(file.coordination, base),
        floating_address=plain_floating(file.floating_address, base),
        containers=plain_containers(file),
        listeners=tuple(
            each if each.is_http else for_tcp(each)
            for each in (_listener(name, file, routes, base) for name in file.listeners)
        ),
        routes=tuple(_route(route, file, base) for route in enabled),
        pools=tuple(_only_for_tcp(each) if each.name in streams else each for each in _pools(file, base)),
    )


def plain_containers(file: File) -> model.Containers | None:
    """Convert the section `containers`.

    By default, the entry points are the HTTP listeners that have no list of routes.
    """
    section = file.containers
    if section is None:
        return None
    api = api_address(section.api)
    points = section.entry_points
    if not points:
        points = {name: name for name, one in file.listeners.items() if one.routes is None and one.is_http}
    host = section.host or urlsplit(api).hostname or "127.0.0.1"
    return same(section, model.Containers, api=api, entry_points=points, host=host)
