"""What the import does with each option of Traefik.

Option names are in lower case. Object names and list indexes are removed from them. The entry `a.*` applies to all
options below `a` that have no entry of their own. docs/how-to/migrating.md lists the most important options for users.
"""

import re
from collections.abc import Mapping
from typing import Final

from balancer.migration.directives import Directives, names, with_one_reason
from balancer.migration.plan import Loss, Place, Plan
from balancer.migration.traefik.files import Entry

_OFF: Final = ("false", "0", "0s", "-1", "noclientcert", "requestclientcert")
_NEVER_OFF: Final = ("encodedcharacters.*", "plugin.*", "contenttype.*", "http.sanitizepath", "observability.metrics")
"""These options also have an effect if they are false or empty."""
_NO_TRACES: Final = "set `tracing` in the new file to send traces"
_ALWAYS_LOGGED: Final = "events and requests are logged by default"
_CLIENT_ADDRESS: Final = "name the proxies in front in `trusted_proxies` of the listener, and remove this option"
_PROVIDERS: Final = (
    "consul consulcatalog ecs etcd http knative kubernetescrd kubernetesgateway kubernetesingress "
    "kubernetesingressnginx marathon nomad plugin rancher redis rest swarm zookeeper"
)
"""Traefik can read routers from these sources, but the balancer cannot."""


class Table(Directives, frozen=True):
    """The options of one kind of object."""

    def entry(self, option: str) -> str:
        """Return the entry of the table for `option`, or `option` itself if there is none."""
        name = above = re.sub(r"\[\d+\]", "", option)
        while not self.has(name):
            if not above:
                return option
            name, above = f"{above}.*", above.rpartition(".")[0]
        return name

    def use(self, entry: Entry, plan: Plan) -> None:
        """Remove the untranslated options from `entry`, and add notes about them to the plan.

        If one of them can refuse clients, store the reason why this part of the site must stay closed.
        """
        noted: set[str] = set()
        for option, value in list(entry.settings.items()):
            name = self.entry(option)
            is_section = not value and any(each.startswith(f"{name}.") for part in self.parts for each in part)
            # An empty section, such as `providers.swarm: {}`, switches its feature on.
            is_empty = not value and "." in option and not name.endswith(".*")
            is_off = (
                value.lower() in _OFF or is_empty or (not value and option.startswith("clientauth."))
            ) and name not in _NEVER_OFF
            if name in self.translated:
                continue
            if not is_section and (not self.has(name) or (name in self.guards and not is_off)):
                entry.reason = entry.reason or self.guard(name)
                continue
            if name.endswith("headersstrategy") and value.lower() == "reject":
                entry.reason = entry.reason or "requests are not refused for the names of their fields"
            del entry.settings[option]
            line = entry.lines.get(option, entry.place.line)
            if name in self.missing and not is_off and name not in noted:
                noted.add(name)
                place = Place(entry.place.file, line, f"{entry.place.text}.{name.removesuffix('.*')}".strip("."))
                plan.omit(place, self.missing[name], Loss.BROKEN if name in _BROKEN else Loss.DETAIL)
            elif name in self.needless and not is_off:
                plan.skip(name.removesuffix(".*"), self.needless[name])


_BROKEN: Final = frozenset(
    {f"providers.{name}.*" for name in _PROVIDERS.split()}
    | {"providers.docker.swarmmode", "grpcweb.*", "highestrandomweight.*"}
)
"""The migration cannot translate these options. Without them, some pages or services stop working for clients."""


ROUTERS: Final = Table(
    translated=names(
        "entrypoints middlewares service rule priority tls tls.options tls.certresolver tls.domains.main "
        "tls.domains.sans observability.accesslogs"
    ),
    needless={
        "rulesyntax": "the rules of Traefik 2 and 3 are both read",
        "observability.metrics": "all requests are counted",
        **with_one_reason("observability.tracing observability.traceverbosity", _NO_TRACES),
    },
    missing={},
    guards={
        "parentrefs": "the middlewares of its parent routers would not apply; write them at this router",
    },
)

SERVICES: Final = Table(
    translated=names(
        "loadbalancer.servers.url loadbalancer.servers.weight loadbalancer.strategy loadbalancer.sticky "
        "loadbalancer.sticky.cookie loadbalancer.sticky.cookie.* loadbalancer.healthcheck.* "
        "loadbalancer.passhostheader loadbalancer.serverstransport weighted.services.name weighted.services.weight "
        "weighted.sticky weighted.sticky.* failover.service failover.fallback mirroring.service "
        "mirroring.mirrors.name mirroring.mirrors.percent mirroring.mirrorbody mirroring.maxbodysize "
        "loadbalancer.passivehealthcheck.failurewindow loadbalancer.passivehealthcheck.maxfailedattempts"
    ),
    needless={
        "loadbalancer.responseforwarding.flushinterval": "data are sent to clients at once",
        "loadbalancer.passivehealthcheck": "`outlier_detection` is on by default",
        "loadbalancer.healthcheck.followredirects": "a redirect counts as healthy",
        **with_one_reason(
            "weighted.healthcheck failover.healthcheck mirroring.healthcheck highestrandomweight.healthcheck",
            "the health of each backend always counts",
        ),
    },
    missing={
        "highestrandomweight.*": "write one pool with all backends, and `strategy: consistent_hash`",
        "failover.*": "`fallback` of a route applies if its pool has no usable backend, and not after a status",
    },
    guards={
        "loadbalancer.servers.preservepath": "write the path as `replace_prefix` in `rewrite` of the routes",
    },
)

MIDDLEWARES: Final = Table(
    translated=names(
        "addprefix.prefix basicauth.users basicauth.usersfile basicauth.realm basicauth.removeheader "
        "buffering.memrequestbodybytes buffering.memresponsebodybytes retry.initialinterval "
        "basicauth.headerfield buffering.maxrequestbodybytes chain.middlewares compress compress.encodings "
        "compress.minresponsebodybytes compress.includedcontenttypes compress.excludedcontenttypes "
        "forwardauth.address forwardauth.authresponseheaders forwardauth.authsigninurl forwardauth.headerfield "
        "forwardauth.tls.insecureskipverify headers.* ipallowlist.sourcerange ipallowlist.ipstrategy.depth "
        "ipwhitelist.sourcerange ipwhitelist.ipstrategy.depth ratelimit.average ratelimit.period ratelimit.burst "
        "ratelimit.sourcecriterion.requestheadername ratelimit.sourcecriterion.requesthost "
        "inflightreq.* redirectregex.regex redirectregex.replacement "
        "redirectregex.permanent redirectscheme.scheme redirectscheme.port redirectscheme.permanent replacepath.path "
        "replacepathregex.regex replacepathregex.replacement retry.attempts retry.status "
        "retry.retrynonidempotentmethod stripprefix.prefixes stripprefixregex.regex"
    ),
    needless={
        "retry.maxrequestbodybytes": "bodies are streamed, so they need no limit for memory",
        "compress.defaultencoding": "clients name the encodings that they support",
        "forwardauth.trustforwardheader": "the service gets what the balancer knows about the client",
        "forwardauth.addauthcookiestoresponse": "clients get all cookies of the service",
        "forwardauth.maxresponsebodysize": "answers of the service are streamed",
        "forwardauth.tls.caoptional": "Traefik ignores it, too",
        "headers.forcestsheader": "the field is always sent",
        **with_one_reason(
            "headers.hostsproxyheaders headers.sslproxyheaders.*",
            "only `trusted_proxies` of the listener can report the host and the scheme",
        ),
        "stripprefix.forceslash": "the path always begins with a slash",
    },
    missing={
        "buffering.maxresponsebodybytes": "responses have no limit",
        "buffering.retryexpression": "`retry.when` of the pool says when a request is repeated",
        "circuitbreaker.*": "`outlier_detection` of the pool takes failing backends out of use",
        "contenttype.*": "backends choose the field Content-Type",
        "errors.*": "write the pages as `error_pages` of the route",
        "forwardauth.authrequestheaders": "the service gets all fields of the client",
        "forwardauth.preservelocationheader": "clients get the Location of the service as it is",
        **with_one_reason(
            "forwardauth.tls.ca forwardauth.tls.cert forwardauth.tls.key", "write it in `tls` of the pool for the login"
        ),
        "grpcweb.*": "gRPC-Web is not converted",
        "headers.accesscontrolalloworiginlistregex": "write the names of the origins in `cors` of the route",
        "ipallowlist.rejectstatuscode": "refused clients get 403",
        "ratelimit.redis.*": "balancers of a cluster count together if the limit has `share: cluster`",
        **with_one_reason(
            "ratelimit.sourcecriterion.ipstrategy.depth ratelimit.sourcecriterion.ipstrategy.excludedips",
            "clients are counted by the address that `trusted_proxies` of the listener report",
        ),
        "ratelimit.sourcecriterion.ipstrategy.ipv6subnet": "each IPv6 network of the size /64 counts as one client",
        "retry.disableretryonnetworkerror": "write `retry.when` of the pool",
        "retry.timeout": "write `timeout` of the route",
    },
    guards={
        "digestauth.*": "digest logins are not supported; use a password (`basicAuth`) or another service",
        "encodedcharacters.*": "encoded characters in paths can only be refused for a whole entry point",
        "forwardauth.authresponseheadersregex": "clients could send these fields; name them in `authResponseHeaders`",
        **with_one_reason(
            "forwardauth.forwardbody forwardauth.maxbodysize", "the service does not get the body of a request"
        ),
        "forwardauth.preserverequestmethod": "the service gets the method in X-Forwarded-Method only",
        "headers.allowedhosts": "write the hosts in the rule of the router",
        **with_one_reason(
            "ipallowlist.ipstrategy.excludedips ipallowlist.ipstrategy.ipv6subnet "
            "ipwhitelist.ipstrategy.excludedips ipwhitelist.ipstrategy.ipv6subnet",
            _CLIENT_ADDRESS,
        ),
        "passtlsclientcert.*": "clients could send the fields about their certificate; set them with {tls.certificate}",
        "plugin.*": "plugins have no counterpart",
    },
)

OF_TRANSPORTS: Final = {
    "forwardingtimeouts.dialtimeout": ("timeouts", "connect", "s"),
    "forwardingtimeouts.responseheadertimeout": ("timeouts", "first_byte", "s"),
    "forwardingtimeouts.idleconntimeout": ("keepalive", "idle", "s"),
    "maxidleconnsperhost": ("keepalive", "max_idle", ""),
}
OF_POOLS: Final = {
    "loadbalancer.passivehealthcheck.failurewindow": ("outlier_detection", "base_ejection", "s"),
    "loadbalancer.passivehealthcheck.maxfailedattempts": ("outlier_detection", "consecutive_failures", ""),
}
"""Both tables map an option to the key of our pool, and to the default unit of its numbers."""

_NO_PINGS: Final = "the keep-alive of TCP finds dead connections, instead of PINGs"
TRANSPORTS: Final = Table(
    translated=frozenset(OF_TRANSPORTS)
    | names("servername insecureskipverify rootcas certificates.certfile certificates.keyfile"),
    needless={
        "disablehttp2": "backends with TLS get HTTP/1.1, unless their pool has `protocol: http2`",
        "forwardingtimeouts.readidletimeout": _NO_PINGS,
        "forwardingtimeouts.pingtimeout": _NO_PINGS,
    },
    missing={
        "ciphersuites": "write them as `tls.ciphers` of the pool, with the names of OpenSSL",
        **with_one_reason("minversion maxversion", "backends and the balancer agree on the safest version"),
        **with_one_reason(
            "peercerturi peercertsans peercertsans.* spiffe spiffe.*",
            "certificates of backends must have the name in `tls.server_name` of the pool",
        ),
    },
    guards={},
)

TLS_OPTIONS: Final = Table(
    translated=names("alpnprotocols minversion"),
    needless={
        "preferserverciphersuites": "Traefik ignores it, too",
    },
    missing={
        **with_one_reason("ciphersuites curvepreferences", "they cannot be chosen; only safe ones are offered"),
        "disablesessiontickets": "clients can resume their TLS sessions",
        "maxversion": "TLS 1.3 is always offered",
        "snistrict": "clients with an unknown server name get the first certificate",
    },
    guards={"clientauth.*": "client certificates are not converted; write `client_ca` in `tls` of the listener"},
)

TLS_STORES: Final = Table(
    translated=names(
        "defaultcertificate.certfile defaultcertificate.keyfile defaultgeneratedcert.resolver "
        "defaultgeneratedcert.domain.main defaultgeneratedcert.domain.sans"
    ),
    needless={},
    missing={},
    guards={},
)

CERTIFICATES: Final = Table(
    translated=names("certfile keyfile"),
    needless={"stores": "each client gets the certificate for its server name"},
    missing={},
    guards={},
)

LIMITS: Final = {
    "http.maxheaderbytes": ("limits", "head_bytes", "B"),
    "transport.keepalivemaxrequests": ("limits", "max_requests_per_connection", ""),
    "transport.respondingtimeouts.idletimeout": ("timeouts", "keepalive_idle", "s"),
    # Traefik limits a whole transfer. Our keys limit each pause in it, so they end no transfer that Traefik allows.
    "transport.respondingtimeouts.readtimeout": ("timeouts", "body_idle", "s"),
    "transport.respondingtimeouts.writetimeout": ("timeouts", "send", "s"),
}
"""Maps an entry point option to our listener key, and to the default unit of its numbers."""

ENCODED_CHARACTERS: Final = {
    f"http.encodedcharacters.allowencoded{name}": code
    for name, code in (
        *(("slash", "2f"), ("backslash", "5c"), ("nullcharacter", "00"), ("semicolon", "3b"), ("percent", "25")),
        *(("questionmark", "3f"), ("hash", "23")),
    )
}
"""Entry point options that refuse a certain character in paths. Each option maps to the escaped character."""

ENTRY_POINTS: Final = Table(
    translated=names(
        "address asdefault forwardedheaders.trustedips http.encodedcharacters.* http.maxheaderbytes http.middlewares "
        "http.redirections.entrypoint.to http.redirections.entrypoint.scheme http.redirections.entrypoint.permanent "
        "http.tls http.tls.options http.tls.certresolver http.tls.domains.main "
        "http.tls.domains.sans http2.maxconcurrentstreams observability.accesslogs proxyprotocol "
        "proxyprotocol.insecure proxyprotocol.trustedips transport.keepalivemaxrequests transport.keepalivemaxtime "
        "transport.respondingtimeouts.idletimeout transport.respondingtimeouts.readtimeout "
        "transport.respondingtimeouts.writetimeout transport.lifecycle.gracetimeout "
        "transport.lifecycle.requestacceptgracetimeout udp.timeout http3 http3.advertisedport"
    ),
    needless={
        "http.sanitizepath": "paths are compared in their normal form, and backends get them as clients send them",
        **with_one_reason(
            "http2.maxdecoderheadertablesize http2.maxencoderheadertablesize", "the usual size is enough"
        ),
        "observability.metrics": "all requests are counted",
        **with_one_reason("observability.tracing observability.traceverbosity", _NO_TRACES),
        "reuseport": "all workers share each address",
    },
    missing={
        "allowacmebypass": "challenges of backends reach their routes, but a redirect to https also applies to them",
        "forwardedheaders.addxforwardedschemeheaders": "set X-Forwarded-Scheme in `headers` of the listener",
        "forwardedheaders.connection": "logins do not see fields that the client names in Connection",
        "forwardedheaders.insecure": "clients could name any address; write the proxies in front as `trusted_proxies`",
        "forwardedheaders.notappendxforwardedfor": "backends get the client's address in X-Forwarded-For",
        "http.redirections.entrypoint.priority": "all requests are redirected, also those of routers",
        "http.encodequerysemicolons": "semicolons in a query reach backends as the client sent them",
        **with_one_reason(
            "http.aliasheadersstrategy http.underscoreheadersstrategy",
            "a field with `_` is removed only if the balancer sets the same field with `-`",
        ),
        "enablehttp3": "write `http3: on` in the listener",
    },
    guards={},
)

RESOLVERS: Final = Table(
    translated=names(
        "acme.email acme.caserver acme.cacertificates acme.dnschallenge acme.dnschallenge.provider acme.httpchallenge "
        "acme.httpchallenge.entrypoint acme.tlschallenge acme.keytype acme.dnschallenge.resolvers "
        "acme.dnschallenge.delaybeforecheck acme.dnschallenge.propagation.delaybeforechecks"
    ),
    needless={
        **with_one_reason(
            "acme.storage acme.certificatesduration acme.certificatetimeout acme.clienttimeout "
            "acme.clientresponseheadertimeout acme.httpchallenge.delay acme.tlschallenge.delay "
            "acme.casystemcertpool acme.disablecommonname",
            "the balancer orders new certificates, and stores and renews them by itself",
        ),
        **with_one_reason(
            "acme.dnschallenge.disablepropagationcheck acme.dnschallenge.propagation acme.dnschallenge.propagation.*",
            "the balancer waits for the name servers that it can reach",
        ),
    },
    missing={
        **with_one_reason(
            "acme.eab.kid acme.eab.hmacencoded",
            "write the key into a file, and name it in `tls.acme.external_account`",
        ),
        **with_one_reason(
            "acme.caservername acme.emailaddresses acme.preferredchain acme.profile",
            "the authority gives its usual certificates",
        ),
        "tailscale": "the balancer gets no certificates from Tailscale",
    },
    guards={},
)

OF_AUTHORITIES: Final = {
    "caserver": "url",
    "cacertificates": "roots",
    "email": "email",
    "keytype": "key_type",
    "dnschallenge.provider": "dns_provider",
}
"""Options of a certificate resolver, with the corresponding field of `Authority`."""

OWN: Final = Table(
    translated=names(
        "http tcp udp tls entrypoints certificatesresolvers providers providers.file "
        "providers.docker providers.docker.constraints providers.docker.defaultrule providers.docker.endpoint "
        "providers.docker.exposedbydefault "
        "providers.docker.network providers.docker.usebindportip providers.file.directory providers.file.filename "
        "serverstransport.insecureskipverify serverstransport.rootcas accesslog.filepath accesslog.format log.format "
        "log.level ping.entrypoint"
    )
    | {f"serverstransport.{option}" for option in OF_TRANSPORTS},
    needless={
        **with_one_reason("accesslog accesslog.addinternals accesslog.bufferingsize", _ALWAYS_LOGGED),
        **with_one_reason("log log.nocolor", _ALWAYS_LOGGED),
        **with_one_reason("api api.*", "the dashboard is at the admin address"),
        **with_one_reason(
            "checknewversion debug defaultentrypoints insecureskipverify loglevel maxidleconnsperhost "
            "sendanonymoususage",
            "Traefik ignores it since version 2",
        ),
        "core.stricttlsoptions": "hosts with conflicting demands for certificates always get 403",
        **with_one_reason("tcp.* udp.*", "each router for TCP or UDP that is left out is named"),
        "core.defaultrulesyntax": "the rules of Traefik 2 and 3 are both read",
        "experimental.*": "each router with a plugin is named",
        **with_one_reason("global.*", "the balancer sends nothing about its use"),
        **with_one_reason("hub.* pilot.*", "it belongs to a service of Traefik's vendor"),
        **with_one_reason(
            "metrics.addinternals metrics.prometheus metrics.prometheus.*",
            "/metrics at the admin address has the metrics, with other names",
        ),
        **with_one_reason(
            "ping ping.manualrouting ping.terminatingstatuscode", "/readyz at the admin address shows the state"
        ),
        **with_one_reason("providers.docker.watch providers.docker.httpclienttimeout", "events are always followed"),
        **with_one_reason(
            "providers.file.watch providers.file.debugloggeneratedtemplate providers.providersthrottleduration "
            "providers.precedence",
            "the result is one file, which `watch: true` reads again after a change",
        ),
    },
    missing={
        "accesslog.*": "write it as `log.access` of the file",
        "accesslog.fields.*": "the usual fields are logged; choose others with `log.access.fields`",
        "accesslog.filters.*": "all requests are logged; write exceptions as `log.access.skip`",
        "global.notappendxforwardedfor": "backends get the client's address in X-Forwarded-For",
        "hostresolver.*": "write all names of a site in its rule",
        "log.*": "events go to the output of the process",
        "api.insecure": "the dashboard is at the admin address, which only this machine can reach by default",
        "metrics.prometheus.entrypoint": "give Prometheus a port with `metrics` of the file",
        "metrics.*": "only Prometheus gets metrics, at the admin address or at the port in `metrics` of the file",
        "ocsp.*": "certificates are sent without OCSP",
        "providers.docker.allowemptyservices": "write the label traefik.docker.allownonrunning=true",
        **with_one_reason(
            "providers.docker.username providers.docker.password providers.docker.tls.*",
            "write the address of a socket proxy without a login as `containers.api`",
        ),
        **with_one_reason(
            "providers.docker.swarmmode providers.docker.swarmmoderefreshseconds", "containers of a swarm are not read"
        ),
        **{f"providers.{name}.*": f"routers from {name} are not read" for name in _PROVIDERS.split()},
        **with_one_reason("spiffe.* serverstransport.spiffe.*", "certificates of backends are checked by their names"),
        "serverstransport.forwardingtimeouts.*": _NO_PINGS,
        "tcpserverstransport.*": "write `timeouts` and `tls` of the pools for TCP",
        **with_one_reason("tracing tracing.*", _NO_TRACES),
    },
    guards={},
)
"""Traefik's own settings. Entry points and certificate resolvers have separate tables."""

TLS_OF_POOLS: Final = {
    "servername": "server_name",
    "rootcas": "ca",
    "certificates[0].certfile": "cert",
    "certificates[0].keyfile": "key",
}
"""Options of a transport, with the corresponding key in `tls` of a pool."""

UDP_ROUTERS: Final = Table(translated=names("entrypoints service"), needless={}, missing={}, guards={})
UDP_SERVICES: Final = Table(
    translated=names("loadbalancer.servers.address weighted.services.name weighted.services.weight"),
    needless={},
    missing={"loadbalancer.server.port": "the labels of containers make no pools for UDP"},
    guards={},
)

TABLES: Final[Mapping[str, Table]] = {
    "http.routers": ROUTERS,
    "http.services": SERVICES,
    "http.middlewares": MIDDLEWARES,
    "http.serverstransports": TRANSPORTS,
    "udp.routers": UDP_ROUTERS,
    "udp.services": UDP_SERVICES,
    "tls.options": TLS_OPTIONS,
    "tls.stores": TLS_STORES,
    "tls.certificates": CERTIFICATES,
    "entrypoints": ENTRY_POINTS,
    "certificatesresolvers": RESOLVERS,
}
"""The tables for the options of routers and other objects. The key is the place of these objects in the files."""
