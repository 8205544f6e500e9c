"""What the import does with each keyword of HAProxy (its manual, sections 3, 4.1, 4.3, 5.1 and 5.2).

An entry of a table matches the first words of a line, and the longest entry wins. For example, the entry `log global`
applies to lines that begin with these two words. The entry `log` applies to all other `log` lines. `tune.*` applies to
all names that begin with `tune.`.
"""

import re
from collections.abc import Sequence
from typing import Final

from balancer.migration.directives import Difference, Directives, names, with_one_reason
from balancer.migration.haproxy.sections import Line
from balancer.migration.http3 import TUNED
from balancer.migration.plan import Plan

_ACCESS_LOG: Final = "write the fields into `access_log.format`, and the exceptions into `access_log.skip`"
_AUTOMATIC: Final = "the balancer does this by itself"
_BUFFERS: Final = "buffers, timers and threads have no such settings"
_CHECKS: Final = "write `health_check` of the pool; a check sends one request, or only opens a connection"
_CIPHERS: Final = "only modern ciphers with forward secrecy are used, unless a pool has `tls.ciphers`"
_OWN_CIPHERS: Final = Difference(f"The settings for ciphers, curves and signatures are left out: {_CIPHERS}.")
_OLD_TLS: Final = "versions before TLS 1.2 are never used"
_VERSIONS: Final = "TLS 1.2 and 1.3 are both in use"
_TICKETS: Final = "clients always get session tickets, whose keys stay in memory and change daily"
_DESTINATION: Final = "a request cannot choose the address of its backend; write a route for each backend"
_ERROR_PAGES: Final = "write `error_pages` of the listener"
_LIMITS: Final = "write `limits` of the listener, or a limit with `connections` into `rate_limits`"
_LISTS: Final = "lists that change while HAProxy runs have no counterpart"
_LOCAL_LOG: Final = dict.fromkeys(
    ("log global", "log stdout", "log stderr", "log /dev/log", "log 127.0.0.1", "log localhost"),
    "the balancer writes its log to the standard output, which systemd and containers keep",
)
_REMOTE_LOG: Final = {"log": "the log goes to the standard output; let the journal send it to other machines"}
_LUA: Final = "scripts in Lua have no counterpart"
_NAMES: Final = "this is only a name"
_NO_MAIL: Final = "no mail is sent; `notify` posts problems to a chat, and the metrics can raise alerts"
_PACKETS: Final = "packets and connections are not marked"
_SOCKETS: Final = "write `bind: {path: ..., mode: ...}`"
_STANDARDS: Final = "sloppy messages with one meaning are repaired, and others refused; there is no setting"
_STATUS: Final = "`balancer status` and the admin API show the state"
_TRANSPARENT: Final = "the balancer uses its own addresses; backends get the client in X-Forwarded-For"


KIND: Final = Directives(
    translated=names("backend cache defaults frontend global http-errors listen resolvers userlist"),
    needless=with_one_reason("ring traces", "the balancer writes its log to the standard output"),
    missing={
        "acme": "write `tls.acme`, so that the balancer gets the certificates",
        "crt-store": "write the certificates into `tls.certificates`",
        "fcgi-app": "write `fastcgi` of the pool",
        "healthcheck": _CHECKS,
        "log-forward": "the balancer does not forward logs",
        "log-profile": _ACCESS_LOG,
        "mailers": _NO_MAIL,
        "peers": "balancers of a cluster count together if a rate limit has `share: cluster`",
        "program": "let systemd start this program",
    },
    guards={},
)
"""The sections of a file."""

GLOBAL: Final = Directives(
    translated=names(
        "ca-base crt-base maxconn maxconnrate maxsessrate ssl-default-bind-options ssl-server-verify tune.bufsize "
        "tune.h2.fe.max-concurrent-streams tune.h2.fe.max-total-streams tune.h2.max-concurrent-streams "
        "grace hard-stop-after no-quic tune.http.maxhdr uid user"
    ),
    needless={
        **_LOCAL_LOG,
        **with_one_reason(
            "cpu-affinity cpu-map cpu-policy cpu-set daemon fd-hard-limit gid group "
            "insecure-fork-wanted insecure-setuid-wanted master-worker max-threads-per-group "
            "mworker-max-reloads numa-cpu-mapping pidfile prealloc-fd set-dumpable strict-limits "
            "thread-groups ulimit-n",
            "the balancer manages its processes by itself",
        ),
        **dict.fromkeys(("nbproc 1", "nbthread 1"), "one process handles all traffic"),
        **with_one_reason(
            "log-send-hostname log-tag server-state-base server-state-file stats stats-file",
            "the balancer writes its log to the standard output, and `balancer status` shows its state",
        ),
        **with_one_reason("cluster-secret limited-quic tune.quic.*", TUNED),
        **with_one_reason("description localpeer node", _NAMES),
        **with_one_reason("ssl-engine ssl-mode-async ssl-propquery ssl-provider ssl-provider-path", _CIPHERS),
        **with_one_reason("presetenv setenv", "the result has the values of these variables"),
        "debug": "`log.level` chooses how much is logged",
        "external-check": "this only allows programs as checks",
        **with_one_reason("httpclient.* lua-prepend-path tune.lua.*", "this is only for scripts in Lua"),
        **with_one_reason(
            "anonkey busy-polling debug.* expose-deprecated-directives expose-experimental-directives "
            "force-cfg-parser-pause max-spread-checks maxpipes maxzlibmem no-memory-trimming noepoll noevports "
            "nogetaddrinfo nokqueue noktls nopoll noreuseport nosplice profiling.* quick-exit quiet spread-checks "
            "tune.* warn-blocked-traffic-after zero-warning",
            _BUFFERS,
        ),
    },
    missing={
        **_REMOTE_LOG,
        **with_one_reason(
            "ssl-default-bind-ciphers ssl-default-bind-ciphersuites ssl-default-bind-client-sigalgs "
            "ssl-default-bind-curves ssl-default-bind-sigalgs ssl-default-server-ciphers "
            "ssl-default-server-ciphersuites ssl-default-server-client-sigalgs ssl-default-server-curves "
            "ssl-default-server-sigalgs ssl-dh-param-file ssl-security-level",
            _OWN_CIPHERS,
        ),
        "ssl-default-server-options": Difference("`ssl-default-server-options` is left out: pools use TLS 1.2 or 1.3."),
        **with_one_reason("51degrees-* deviceatlas-* wurfl-*", "kinds of devices are not recognised"),
        **with_one_reason("default-path key-base", "write whole paths"),
        "ssl-load-extra-*": "name the file of each key in `tls.certificates`",
        "dns-accept-family": "backends can have addresses of IPv4 and IPv6",
        **with_one_reason(
            "h1-accept-payload-with-any-method h1-case-adjust h1-case-adjust-file "
            "h1-do-not-close-on-insecure-transfer-encoding h2-workaround-bogus-websocket-clients",
            _STANDARDS,
        ),
        "harden.*": "clients can use any port",
        **with_one_reason("issuers-chain-path ssl-skip-self-issued-ca", "write the whole chain into each certificate"),
        "jwt.*": "conditions on tokens are not imported; write `jwt`",
        **with_one_reason("maxcompcpuusage maxcomprate", "compression has no limit"),
        **with_one_reason("maxsslconn maxsslrate", _LIMITS),
        **with_one_reason("nbproc nbthread", "one process handles all traffic; `workers` starts more of them"),
        "chroot": "the balancer keeps its root folder; systemd or a container can confine it",
        **with_one_reason("lua-load lua-load-per-thread", _LUA),
        "ocsp-update.*": "certificates are sent without OCSP responses",
        "pp2-never-send-local": "the PROXY header of health checks has no settings",
        **with_one_reason("resetenv unsetenv", "set the variables for the balancer, too"),
        "set-var": "write the value itself where the variable is used",
    },
    guards={"unix-bind": _SOCKETS},
)

SECTION: Final = Directives(
    translated=names(
        "acl balance bind block compression cookie default-server default_backend disabled dispatch enabled errorfile "
        "errorfiles http-after-response http-check http-request http-response http-reuse log-format maxconn mode "
        "monitor-uri option rate-limit redirect reqadd reqdel reqidel retries retry-on rspadd rspdel rspidel server "
        "server-template stick tcp-check tcp-request tcp-response timeout unique-id-header use_backend "
        "use-server clitimeout contimeout srvtimeout"
    ),
    needless={
        **_LOCAL_LOG,
        **with_one_reason("description guid id log-tag", _NAMES),
        "filter cache": "the cache always comes before compression",
        **with_one_reason(
            "backlog clitcpka-cnt clitcpka-idle clitcpka-intvl dynamic-cookie-key filter-sequence fullconn "
            "load-server-state-from-file "
            "max-keep-alive-queue max-session-srv-conns server-state-file-name srvtcpka-cnt srvtcpka-idle "
            "srvtcpka-intvl",
            _AUTOMATIC,
        ),
        **with_one_reason("bind-process grace redispatch", _AUTOMATIC),
        "stats": _STATUS,
        "stick-table": "`rate_limits` and `sticky` need no table of clients",
        **dict.fromkeys(("timeout client-hs", "timeout tarpit"), _AUTOMATIC),
        **dict.fromkeys(
            (".if feature", ".if version_atleast", ".endif"), "the condition is about the version of HAProxy"
        ),
        **dict.fromkeys((".alert", ".diag", ".notice", ".warning"), "this is only a message"),
        "tcp-check comment": "this is only a comment",
        "compression offload": "backends can compress their responses themselves",
        "http-check comment": "this is only a comment",
        "tcp-request inspect-delay": "requests are read before a rule applies",
        "tcp-response inspect-delay": "responses are read before a rule applies",
        "quic-initial": TUNED,
        **dict.fromkeys(("filter compression", "filter comp-req", "filter comp-res"), "`compress` needs no filter"),
        "filter fcgi-app": "`fastcgi` needs no filter",
        "filter trace": "this is only for developers",
    },
    missing={
        **_REMOTE_LOG,
        **with_one_reason("capture declare error-log-format log-format-sd log-steps", _ACCESS_LOG),
        "unique-id-format": "the balancer makes IDs in its own format",
        **with_one_reason("errorloc errorloc302 errorloc303 http-error", _ERROR_PAGES),
        **dict.fromkeys(("compression algo-req", "compression direction"), "only responses are compressed"),
        **dict.fromkeys(
            (
                *("external-check", "http-check disable-on-404", "http-check send-state"),
                *("http-check set-var", "http-check set-var-fmt", "http-check unset-var"),
            ),
            _CHECKS,
        ),
        **with_one_reason(
            "hash-balance-factor hash-preserve-affinity hash-type",
            Difference("`hash-type` is left out: hashes are consistent, and choose other servers than HAProxy's."),
        ),
        **dict.fromkeys(
            ("timeout client-fin", "timeout server-fin"),
            Difference("Timeouts for half-closed tunnels are left out: there is no such setting."),
        ),
        "appsession": "write `sticky` of the pool",
        **with_one_reason("rspirep rsprep", "fields of responses are not changed by patterns; write `headers`"),
        "email-alert": _NO_MAIL,
        "filter bwlim-in": "the speed of transfers has no limit",
        "filter bwlim-out": "the speed of transfers has no limit",
        "filter opentracing": "set `tracing` in the new file to send traces",
        **with_one_reason(
            "force-be-switch force-persist ignore-persist",
            "the pool chooses the backend of each request",
        ),
        "http-send-name-header": "backends do not get their names",
        "monitor": _STATUS,
        **dict.fromkeys(
            ("stats auth", "stats enable", "stats http-request", "stats uri"),
            f"clients get no page of statistics; its path gets 403 if the page is protected; {_STATUS}",
        ),
        "persist": "only `sticky` keeps a client at a backend",
        "source": _TRANSPARENT,
    },
    guards={
        **with_one_reason("reqirep reqrep", "write `http-request set-header` or `http-request replace-path` instead"),
        "filter": "this filter has no counterpart, and can refuse requests",
        "from": "these defaults are not in this file, and may have rules",
        "be-unpublished": "the backend is not in use",
        "use-fcgi-app": "write `fastcgi` of the pool; the settings of `fcgi-app` are not read",
        **with_one_reason(".elif .else .if", "the import cannot choose between parts of a file; keep only one of them"),
        **with_one_reason("crt ssl-f-use", "such a line can demand client certificates; write `crt` of `bind`"),
        **with_one_reason(
            "reqallow reqdeny reqiallow reqideny reqipass reqitarpit reqpass reqtarpit rspdeny rspideny",
            "write `http-request deny` with a condition instead",
        ),
    },
)

OPTION: Final = Directives(
    translated=names(
        "allbackups dontlog-normal forwarded forwardfor http-buffer-request httpchk mysql-check redis-check tcp-check"
    ),
    needless={
        **with_one_reason(
            "abortonclose clitcpka contstats disable-h2-upgrade http-keep-alive http-no-delay http-pretend-keepalive "
            "http-use-htx idle-close-on-response independent-streams nolinger redispatch socket-stats splice-auto "
            "splice-request splice-response srvtcpka tcp-smart-accept tcp-smart-connect tcpka use-small-buffers",
            _AUTOMATIC,
        ),
        "http-tunnel": "each request is routed by itself, also on connections that stay open",
        **with_one_reason(
            "dontlognull http-ignore-probes httplog httpslog log-health-checks log-separate-errors logasap tcplog",
            "each request is logged anyway, in the balancer's own format",
        ),
    },
    missing={
        **with_one_reason(
            "forceclose http-server-close httpclose",
            Difference(
                "Connections are reused despite `http-server-close` or `httpclose`. `keepalive: {max_idle: off}` of a "
                "pool prevents this for its backends."
            ),
        ),
        **with_one_reason("external-check ldap-check pgsql-check smtpchk spop-check ssl-hello-chk", _CHECKS),
        **with_one_reason(
            "accept-invalid-http-request accept-invalid-http-response accept-unsafe-violations-in-http-request "
            "accept-unsafe-violations-in-http-response h1-case-adjust-bogus-client h1-case-adjust-bogus-server "
            "http-use-proxy-header",
            _STANDARDS,
        ),
        **with_one_reason("http-drop-request-trailers http-drop-response-trailers", "trailers are passed on"),
        "http-restrict-req-hdr-names": "only fields that resemble those of the balancer are removed, such as X_User",
        "originalto": _TRANSPARENT,
        "persist": "a client of a failed backend gets another one",
        "prefer-last-server": "only `sticky` keeps a client at a backend",
    },
    guards={
        "checkcache": "responses with cookies are not checked; let the application send Cache-Control",
        "http-restrict-req-hdr-names reject": "requests are not refused for the names of their fields",
        **with_one_reason("http_proxy transparent", _DESTINATION),
    },
)

ACTION: Final = Directives(
    translated=names(
        "accept add-header allow auth del-header deny expect-proxy lua.auth-intercept lua.auth-request redirect reject "
        "replace-path replace-pathq replace-uri return set-header set-path set-pathq set-uri set-var set-var-fmt "
        "silent-drop tarpit unset-var cache-store cache-use disable-l7-retry set-log-level "
        "set-priority-class set-timeout"
    ),
    needless={
        **with_one_reason("sc-* track-*", "rate limits count by themselves"),
        **with_one_reason("dgram-drop send-retry", TUNED),
        "strict-mode": "a rule cannot fail",
        "wait-for-handshake": "early data of TLS is not accepted",
    },
    missing={
        **with_one_reason("capture do-log", _ACCESS_LOG),
        **with_one_reason("do-resolve set-src-port", "addresses of connections are not changed"),
        "early-hint": "the application can send 103 itself",
        "normalize-uri": Difference("`normalize-uri` is left out: conditions see normalised paths, backends may not."),
        "normalize-uri query-sort-by-name": "queries stay as they are",
        **with_one_reason("pause set-bandwidth-limit", "the speed of transfers has no limit"),
        **with_one_reason("replace-header replace-value", "only whole fields can be set or removed"),
        "set-method": "the method of a request stays",
        "set-query": "write the path with its new query as `rewrite.to` of the route",
        "set-retries": "`retry` applies to a whole pool",
        "set-src": "write the network of the proxy in front into `trusted_proxies`",
        "set-status": "the status of a response stays",
        **with_one_reason("set-bc-* set-fc-* set-mark set-nice set-tos", _PACKETS),
        "set-priority-offset": "`priority` of a route has only classes",
        "wait-for-body": "write `buffer_requests` into the pool; `timeouts.body_idle` ends slow requests",
        **with_one_reason("add-headers-bin set-headers-bin", "write the fields into `headers`"),
    },
    guards={
        **with_one_reason("add-acl del-acl del-map set-map", _LISTS),
        **with_one_reason("attach-srv switch-mode", "connections cannot change their purpose"),
        **with_one_reason("set-dst set-dst-port", _DESTINATION),
        "close": "responses cannot be refused",
        "del-headers-bin": "write the fields into `headers`",
        "expect-netscaler-cip": "only the PROXY protocol can report clients",
        "lua.*": _LUA,
        "send-spoe-group": "other programs cannot decide about requests; `forward_auth` asks a service by HTTP",
        "use-service": "services inside HAProxy have no counterpart; `metrics` of the file gives Prometheus a port",
    },
)

BIND: Final = Directives(
    translated=names(
        "accept-proxy alpn ca-file ca-verify-file crt crt-list default-crt force-tlsv13 maxconn no-alpn no-tlsv12 "
        "proto ssl ssl-min-ver v4v6 v6only verify"
    ),
    needless={
        **with_one_reason(
            "backlog cc defer-accept expose-fd idle-ping ktls level mss nice process severity-output shards tcp-ss "
            "tcp-ut tfo thread",
            _AUTOMATIC,
        ),
        **with_one_reason("guid-prefix id label name", _NAMES),
        "quic-*": TUNED,
        "allow-0rtt": "early data of TLS is not accepted",
        **with_one_reason("no-sslv3 no-tlsv10 no-tlsv11", _OLD_TLS),
        **with_one_reason("no-ca-names no-strict-sni npn tls-tickets", _AUTOMATIC),
        "ssl-max-ver TLSv1.3": "there is no newer version",
        **dict.fromkeys(("mode 666", "mode 0666", "mode 777"), "all programs can use the socket"),
    },
    missing={
        **with_one_reason("ca-ignore-err crt-ignore-err", "clients with an invalid certificate are refused"),
        **with_one_reason("ca-sign-file ca-sign-pass generate-certificates", "the balancer is no authority"),
        **with_one_reason(
            "ciphers ciphersuites client-sigalgs curves ecdhe prefer-client-ciphers sigalgs", _OWN_CIPHERS
        ),
        **with_one_reason("force-sslv3 force-tlsv10 force-tlsv11 force-tlsv12 no-tlsv13 ssl-max-ver", _VERSIONS),
        **with_one_reason("no-tls-tickets tls-ticket-keys", _TICKETS),
        "ech": "names of servers are not encrypted",
        "nbconn": "backends cannot connect to the balancer",
        "strict-sni": "clients that send an unknown name get the first certificate",
        "transparent": _TRANSPARENT,
    },
    guards={
        "accept-netscaler-cip": "only the PROXY protocol can report clients",
        "crl-file": "revoked certificates are not recognised",
        **with_one_reason("interface namespace", "write the address of this network into `bind`"),
        **with_one_reason("gid group mode uid user", _SOCKETS),
        "tcp-md5sig": "connections have no signatures",
    },
)

SERVER: Final = Directives(
    translated=names(
        "alpn backup ca-file check check-sni check-ssl cookie crt disabled enabled fall fastinter inter maxconn "
        "no-backup no-check no-check-ssl no-send-proxy no-send-proxy-* no-ssl no-verifyhost on-marked-down port proto "
        "ciphers no-renegotiate on-marked-up renegotiate "
        "error-limit proxy-v2-options resolvers rise send-proxy send-proxy-* slowstart sni ssl verify verifyhost weight"
    ),
    needless={
        **with_one_reason(
            "cc guid id idle-ping init-addr ktls log-bufsize no-agent-check no-check-* no-sni-auto no-tfo "
            "quic-cc-algo shard stick tcp-ut tfo ws",
            _AUTOMATIC,
        ),
        **with_one_reason("resolve-opts resolve-prefer", "all addresses of a name that accept connections are used"),
        **with_one_reason("observe on-error", "`outlier_detection` finds failing backends"),
        **with_one_reason("no-sslv3 no-tlsv10 no-tlsv11 ssl-min-ver", _OLD_TLS),
        **with_one_reason("allow-0rtt npn sni-auto ssl-reuse tls-tickets", _AUTOMATIC),
    },
    missing={
        **with_one_reason("agent-*", "only health checks decide about backends; `balancer weight` changes a weight"),
        **with_one_reason("addr check-* healthcheck track", _CHECKS),
        "crl-file": "revoked certificates of backends are not recognised",
        **with_one_reason("ciphersuites client-sigalgs curves sigalgs", _OWN_CIPHERS),
        **with_one_reason("force-* no-tlsv13 ssl-max-ver", _VERSIONS),
        **with_one_reason("no-ssl-reuse no-tls-tickets", "a pool has no setting for the sessions of TLS"),
        "pool-*": "write `keepalive` of the pool",
        "downinter": "backends that are down are checked as often as the others",
        **dict.fromkeys(("force-tlsv13", "no-tlsv12", "ssl-min-ver TLSv1.3"), "backends can also use TLS 1.2"),
        "max-reuse": "write `keepalive.max_requests` of the pool",
        "resolve-net": "all addresses of a name get requests",
        "non-stick": "all backends of a pool can keep clients",
        "hash-key": "the name of a backend decides",
        "init-state": "a new backend gets requests as soon as its first check succeeds",
        "log-proto": "the balancer does not forward logs",
        **with_one_reason("maxqueue minconn strict-maxconn", "a backend has one fixed limit, and its pool one queue"),
        **with_one_reason("interface source usesrc", _TRANSPARENT),
        "set-proxy-v2-tlv-fmt": "the PROXY protocol reports only addresses",
        "tcp-md5sig": "connections have no signatures",
    },
    guards={
        "namespace": "backends cannot be in another network namespace",
        "redir": "write a route with `redirect`",
        "socks4": "backends cannot be behind a SOCKS proxy",
    },
)

CACHE: Final = Directives(
    translated=names("max-object-size total-max-size"),
    needless=with_one_reason("max-secondary-entries process-vary", "the cache stores each variant that Vary names"),
    missing={"max-age": "responses stay as long as their Cache-Control allows"},
    guards={},
)

RESOLVERS: Final = Directives(
    translated=frozenset(("hold", "nameserver", "timeout resolve")),
    needless={
        **with_one_reason("accepted_payload_size resolve_retries", "large and lost answers of DNS are fetched again"),
        "timeout retry": "large and lost answers of DNS are fetched again",
        "hold valid": "it does not apply to the names of servers",
        "parse-resolv-conf": "without `dns.servers`, the name servers of the system are asked",
    },
    missing={},
    guards={},
)


def entry(table: Directives, words: Sequence[str]) -> str:
    """Return the entry of `table` for a line with these words, or the first word if there is none."""
    first = words[0].partition("(")[0]
    families = [f"{first[: found.end()]}*" for found in re.finditer("[.-]", first)]
    second = re.split("[(:]", "".join(words[1:2]))[0]
    for name in (f"{first} {second}", first, *reversed(families)):
        if table.has(name):
            return name
    return first


def account(table: Directives, words: Sequence[str], line: Line, plan: Plan) -> str:
    """Add a note to the plan that the part `words` of `line` is left out.

    If these words can refuse clients, return the reason why this part of the site must stay closed. Otherwise return
    "".
    """
    name = entry(table, words)
    if name in table.needless:
        shown = words[0] if name.endswith("*") else name
        plan.skip(shown if words[0] == line.name else f"{line.name} {shown}", table.needless[name])
    else:
        table.note(name, line.place, plan)
    return table.guard(name)
