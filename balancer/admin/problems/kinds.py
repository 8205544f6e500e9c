"""A problem, and the table of its kinds. The manual's list of problems is generated from this table.

Invariant: KINDS has every kind. The name of a kind never changes, because programs of users depend on it.
"""

import msgspec

from balancer.admin.problems.causes import FULL, LIMITED, RESTING
from balancer.admin.status import MIXED, PARTLY, UNRESOLVED


class Effect(msgspec.Struct, frozen=True, kw_only=True):
    """A problem that another problem explains. The fields have the same meaning as in `Problem`."""

    kind: str
    text: str
    listener: str | None = None
    route: str | None = None
    pool: str | None = None
    backend: str | None = None


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """One problem. `text` names the cause, and `remedy` says what the operator can do.

    `listener`, `route`, `pool` and `backend` are the names of what is affected, or None. `subject` is one word for the
    affected part of the balancer. `since` is the time when the problem began (RFC 3339, UTC). `details` has further
    lines of text. If there are many lines, only the first few are included. `reason` is the cause as a word of logs and
    metrics, or "". `effects` has all problems that this problem explains. They are not listed separately.
    `balancers` has the other balancers of the cluster that the problem is about.
    """

    kind: str
    subject: str
    text: str
    remedy: str = ""
    since: str | None = None
    details: tuple[str, ...] = ()
    listener: str | None = None
    route: str | None = None
    pool: str | None = None
    backend: str | None = None
    reason: str = ""
    effects: tuple[Effect, ...] = ()
    balancers: tuple[str, ...] = ()

    @property
    def parts(self) -> tuple[Problem | Effect, ...]:
        """Return the problem and its effects. Together they name everything that is affected."""
        return (self, *self.effects)

    def with_details(self, *lines: str) -> Problem:
        return msgspec.structs.replace(self, details=(*self.details, *lines))

    @property
    def place(self) -> str:
        """Return the names of the affected parts as a text for people."""
        names = {"listener": self.listener, "route": self.route, "pool": self.pool}
        named = ", ".join(f"{word} {name}" for word, name in names.items() if name is not None)
        is_of_backend = self.backend is not None and not self.kind.startswith("pool_")  # else the text names it
        return f"{named}: {self.backend}" if is_of_backend else named or self.subject


class Kind(msgspec.Struct, frozen=True):
    """One row of the table of kinds. All problems of a kind have the same subject.

    `meaning` is for the manual, and names the thresholds.
    `remedy` is the default remedy. It is used if the cause of a problem has no more specific remedy.
    """

    name: str
    subject: str
    meaning: str
    remedy: str

    def problem(
        self,
        text: str,
        *,
        remedy: str = "",
        since: str | None = None,
        details: tuple[str, ...] = (),
        listener: str | None = None,
        route: str | None = None,
        pool: str | None = None,
        backend: str | None = None,
        reason: str = "",
        balancers: tuple[str, ...] = (),
    ) -> Problem:
        return Problem(
            kind=self.name,
            subject=self.subject,
            text=text,
            remedy=remedy or self.remedy,
            since=since,
            details=details,
            listener=listener,
            route=route,
            pool=pool,
            backend=backend,
            reason=reason,
            balancers=balancers,
        )


KINDS: dict[str, Kind] = {}
"""All kinds, in the order in which problems are shown: problems that affect the most requests come first, and causes
come before effects.
"""


def _kind(name: str, subject: str, meaning: str, remedy: str) -> Kind:
    KINDS[name] = Kind(name, subject, meaning, remedy)
    return KINDS[name]


_LOOK_UP = "Look up the reason in docs/reference/reasons.md."

# Whole pools cannot serve
POOL_DOWN = _kind(
    "pool_down",
    "pool",
    "No backend of the pool is in use.",
    "Repair one of its backends, or give the route a `fallback` pool.",
)
POOL_EMPTY = _kind(
    "pool_empty",
    "pool",
    "The pool has no backends, or all its backends are drained or have the weight 0. A TCP or UDP listener, or a "
    "route without `fallback`, needs it.",
    "Put a backend into use (`balancer undrain`, `balancer weight`), or give the route a `fallback` pool.",
)

# Causes that can make all backends fail
CLIENT_FLOODS = _kind(
    "client_floods",
    "client",
    "For 6 s, one client has sent at least 100 requests per second and 80 % of the requests of a listener. A client "
    "that is alone, such as a benchmark, does not count.",
    "Limit the client with `rate_limits` of the listener, or block it with `deny`, unless many users share its "
    "address. If it is a proxy, add it to `trusted_proxies`. Then run `balancer reload`.",
)
DESCRIPTORS_SHORT = _kind(
    "descriptors_short",
    "connections",
    "New clients were refused, or idle ones disconnected, because there are too few file descriptors.",
    "Raise the limit of open files (`LimitNOFILE` of the systemd unit, or `ulimit -n`), then restart the balancer.",
)

# Most requests of a pool or route fail
POOL_FAILING = _kind(
    "pool_failing",
    "pool",
    "All backends of the pool fail, and some of them stay in use.",
    "Look for one cause at all its backends, such as a database.",
)
POOL_PANIC = _kind(
    "pool_panic",
    "pool",
    "So few backends are usable that the pool also uses those that fail.",
    "Repair its backends. If they work, correct the health check of the pool.",
)
ROLE_CONFLICT = _kind(
    "role_conflict",
    "pool",
    "Several backends pass the health check of a role for a single server: primary, master, leader or writer.",
    "Stop or demote all of these servers but one, and check whether their data differs. If several servers may have "
    "this role, give `health_check.role` another name.",
)
POOL_REJECTS = _kind(
    "pool_rejects",
    "pool",
    "The backends answered at least 20 requests, and 90 % of all, with 400, 421 or 426.",
    "If the backends expect HTTPS at this port, give the pool `tls`. If they serve only certain names, check the Host "
    "that they get (`host` of the pool). Their log has the reason.",
)
POOL_ONLY_REFUSES = _kind(
    "pool_only_refuses",
    "pool",
    "The backends answered at least 20 requests, all with the same 403, 404 or 429, and none has succeeded since the "
    "start.",
    "Check the Host that the backends get (`host` of the pool), the path (`rewrite` of the route), and whether they "
    "admit the address of the balancer. `balancer why` lists the requests.",
)
REDIRECT_LOOP = _kind(
    "redirect_loop",
    "requests",
    "Within 20 s, backends redirected 5 GET requests of a worker to their own URL, without setting a cookie.",
    "If the application redirects to HTTPS, let it trust X-Forwarded-Proto, or give the pool `tls`. Otherwise check "
    "the Host that it gets (`host` of the pool), and `rewrite` of the route.",
)
LOGIN_BROKEN = _kind(
    "login_broken",
    "requests",
    "The service of `forward_auth` answered at least 5 requests of a route, and 90 % of all, with a 4xx other than "
    "401, 403, 407 and 429.",
    "Check `path` of `forward_auth`, and `tls` and `host` of its pool. The log of the login service has the reason.",
)
FUNCTION_DOWN = _kind(
    "function_down",
    "functions",
    "The file of a Python function cannot be imported, at the start or after its process has failed.",
    "Repair what the import needs; the balancer keeps trying. If you change the code, reload.",
)
PROVIDER_UNUSABLE = _kind(
    "provider_unusable",
    "logins",
    "The provider of `jwt` or `oidc` does not answer, or its certificate, issuer or keys are wrong.",
    "Start or repair the provider, or the network to it. The balancer keeps trying.",
)
CLIENT_SECRET_REFUSED = _kind(
    "client_secret_refused",
    "logins",
    "The provider of `oidc` refused the client in the last hour, and has not accepted it since.",
    "Copy `client_id` and `client_secret` (or the content of `client_secret_file`) from the provider, then run "
    "`balancer reload`. The client must be allowed to use the code flow, with the method in `client_auth_method`.",
)
CALLBACK_REFUSED = _kind(
    "callback_refused",
    "logins",
    "A login of `oidc` began in the last 2 minutes, and the provider refuses a probe of its callback. An error page "
    "with the status 200 is not noticed.",
    "If this is your site, register exactly this callback as a redirect URI at the provider, and check `client_id`. "
    "If its scheme is wrong, add the proxy before the balancer to `trusted_proxies`.",
)
CLOCK_DIFFERS = _kind(
    "clock_differs",
    "logins",
    "A provider's field Date, or a token of the last 2 minutes, shows that the clocks differ by more than `leeway`.",
    "Synchronize the clocks of this machine and of the provider with NTP. Until then, raise `leeway`.",
)
EMAILS_IGNORED = _kind(
    "emails_ignored",
    "logins",
    "Rules and backends get no email addresses from `oidc`, because the provider does not mark them as verified.",
    "Let the provider send `email_verified`; at Entra ID, add the optional claim `xms_edov`. If users cannot choose "
    "their addresses, write `unmarked_emails: true`.",
)
LOGINS_FAIL = _kind(
    "logins_fail",
    "logins",
    "A login of `oidc` failed for another cause in the last 2 minutes.",
    "Check the settings of the client at the provider, and look into its log. `balancer why` lists the requests.",
)
ERROR_RESPONSES = _kind(
    "error_responses",
    "requests",
    "Backends answered at least half of 10 or more requests of the pool or route with 5xx.",
    "Look into the log of the application.",
)
REQUESTS_FAIL = _kind(
    "requests_fail",
    "requests",
    "At least 3 requests, and at least half of all requests, failed for a reason other than a 5xx of a backend.",
    _LOOK_UP,
)
CONNECTIONS_FULL = _kind(
    "connections_full",
    "connections",
    "New clients were refused because of a configured limit of connections.",
    "Raise the limit, then run `balancer reload`.",
)
STREAMS_FULL = _kind(
    "streams_full",
    "connections",
    "A client's connection was stuck at its `max_streams` for a second. The requests that it holds back are in no log.",
    "Raise `http2.max_streams` or `http3.max_streams` of the listener, then run `balancer reload`; new connections get "
    "the new limit. Or let the client open more connections.",
)
SESSIONS_FULL = _kind(
    "sessions_full",
    "udp",
    "A UDP listener had no room for another session, so it dropped new clients or evicted unanswered sessions.",
    "Raise `udp.max_sessions` of the listener or lower `udp.idle`, then run `balancer reload`. If this limit is not "
    "reached, raise the limit of open files. Block unwanted clients with `allow` or `deny`.",
)

# Single backends fail
BACKEND_FLAPPING = _kind(
    "backend_flapping",
    "pool",
    "The backend went down 3 times in 5 minutes.",
    "Look into the log of the backend for crashes and restarts, and drain it (`balancer drain`) until it is stable.",
)
BY_STATE = {
    UNRESOLVED: _kind(
        "backend_unresolved",
        "pool",
        "The host name of the backend has no address.",
        "Correct the host name of the backend, or the DNS server.",
    ),
    "unhealthy": _kind(
        "backend_unhealthy",
        "pool",
        "The health checks of the backend fail.",
        "Repair the backend. If it works, correct the health check of its pool.",
    ),
    "ejected": _kind(
        "backend_ejected",
        "pool",
        "The backend is ejected, because requests failed there.",
        "Look into the log of the backend. It returns when it works again.",
    ),
    "half_open": _kind(
        "backend_half_open",
        "pool",
        "The backend was ejected, and waits for a trial request.",
        "Wait for the next request, which decides about the backend.",
    ),
    PARTLY: _kind(
        "backend_partly",
        "pool",
        "Some addresses of the backend are in use, and others are not.",
        "Repair the backend at the addresses that are not up.",
    ),
    MIXED: _kind(
        "backend_mixed",
        "pool",
        "No address of the backend is in use, for different reasons.",
        "Repair the backend at its addresses.",
    ),
}
BACKEND_KEPT = _kind(
    "backend_kept",
    "pool",
    "The backend fails, but stays in use because of `max_ejected`, or because no other backend does better.",
    "Look into the log of the backend. It stays in use because other backends fail too.",
)
BACKEND_FAILING = _kind(
    "backend_failing",
    "pool",
    "The backend is not ejected, but 2 attempts in a row failed, or 5 if the last got an error status.",
    "Look into the log of the backend.",
)
BACKEND_HANGS = _kind(
    "backend_hangs",
    "pool",
    "At least 5 requests of a worker wait at the backend. It has answered none for 5 s, and for longer than the "
    "pool's slowest recent response. This needs `silent_after`.",
    "If it hangs, look for what the application waits for, or restart it. Long polls look the same until one is "
    "answered. For them, set `outlier_detection.silent_after` of the pool to more than their time.",
)
BACKEND_SILENT = _kind(
    "backend_silent",
    "pool",
    "A UDP backend has answered none of its last 3 or more sessions, while the others answer. It stays in use.",
    "Check that the backend runs, and that no firewall drops its datagrams. Drain it until then (`balancer drain "
    "--end-tunnels`). A `health_check` of the type udp or dns takes such a backend out of use.",
)
BACKEND_RESTS = _kind(
    "backend_rests",
    "pool",
    "The backend answered 429 or 503 with Retry-After, and its pool has `respect_retry_after`.",
    RESTING.remedy,
)
BACKEND_REJECTS = _kind(
    "backend_rejects",
    "pool",
    "The backend answered 90 % of its requests with 4xx, while another one served 90 %. Pools with `sticky` or "
    "`consistent_hash` are exempt.",
    "Compare the version, the files and the settings of the backend with the others, and drain it (`balancer drain`) "
    "until it is correct. `balancer why` lists the rejected requests.",
)

# Some requests fail or are slow
POOL_OVERLOADED = _kind(
    "pool_overloaded",
    "pool",
    "More requests arrive than the pool can serve, so it limits them. The text has both rates, and the number of "
    "missing backends.",
    "Set `max_connections` of each backend to the requests that it can work on at once, so that no backlog forms. "
    "Then add backends, or look for what slows the application down, such as its database. `priority` and "
    "`fair_by` choose which requests are served first.",
)
CLIENT_OVERLOADS = _kind(
    "client_overloads",
    "client",
    "Like `pool_overloaded`, but all wasted attempts came from one client. Only this client is held back.",
    "`balancer why` shows the client in the requests that were held back. If it is a proxy, add it to "
    "`trusted_proxies`. If its load is wanted, add backends. Otherwise give it a rate limit, or block it with `deny`.",
)
ATTEMPTS_WASTED = _kind(
    "attempts_wasted",
    "pool",
    "For 5 s, most attempts ended before their response, because the client left or a timeout passed.",
    "Look for what the application waits for, such as a database. If the backends are overloaded instead, give them "
    "`max_connections`, or add `adaptive_concurrency: true` to the pool: then they serve what they can in time.",
)
POOL_FULL = _kind(
    "pool_full",
    "pool",
    "The backends are at their `max_connections`. Requests were refused, or a quarter of them had to wait.",
    FULL.remedy,
)
POOL_SLOW = _kind(
    "pool_slow",
    "pool",
    "For 10 s, most backends have needed 5 times as long as before, and 150 ms more. After some minutes, this counts "
    "as normal. Or the pool's protections are suspended.",
    "Look for what has changed at the application, its database and its load, or add backends. Long polls look the "
    "same if nearly all requests are such polls. Give their route its own `pool`.",
)
BACKEND_SLOW = _kind(
    "backend_slow",
    "pool",
    "One backend is slow by the rule of `pool_slow`, compared with its past or its pool. Or outlier detection has "
    "reduced its share.",
    "Check the load and the log of the backend, or drain it (`balancer drain`).",
)
CLIENTS_GIVE_UP = _kind(
    "clients_give_up",
    "requests",
    "Clients cancelled at least 10 requests, and half of all, before the answer began. Event streams and long polls "
    "do not count.",
    "Look for what the application waits for, such as a database, or restart it.",
)
POOL_LIMITED = _kind(
    "pool_limited",
    "pool",
    "Like `pool_full`, but the pool has set the limit itself. Usually this is an effect of `pool_overloaded`.",
    LIMITED.remedy,
)
MANY_RETRIES = _kind(
    "many_retries",
    "requests",
    "The pool had at least 10 retries, and one for every 20 requests.",
    "Look into the logs of the backends.",
)
SOME_REQUESTS_FAIL = _kind(
    "some_requests_fail", "requests", "At least 10 requests, and at least 2 % of all requests, failed.", _LOOK_UP
)
DATAGRAMS_LOST = _kind(
    "datagrams_lost",
    "udp",
    "A UDP listener or the kernel dropped datagrams. Refused clients do not count.",
    _LOOK_UP,
)
RATE_LIMITED = _kind(
    "rate_limited",
    "client",
    "A rate limit refused at least 100 requests, or a client misuses HTTP/2 or HTTP/3.",
    "Block unwanted clients with `deny`. For other clients, raise the rate limit. Add proxies to `trusted_proxies`.",
)
WORKER_FAILED = _kind(
    "worker_failed",
    "workers",
    "A worker crashed, hung or could not start in the last 2 minutes.",
    "The balancer replaces the worker. Look into its log, and into that of the kernel (`dmesg`) for a lack of memory.",
)
WORKER_OVERLOADED = _kind(
    "worker_overloaded",
    "workers",
    "A worker used 90 % of a core for 15 s, or its event loop was 200 ms late at three checks in a row.",
    "Give the balancer more CPU cores and raise `workers`, or add a balancer.",
)

# Problems of the daemon and of what it uses
STOPPING = _kind("stopping", "daemon", "The balancer is stopping.", "Start the balancer again if it should not stop.")
MEMBER_DOWN = _kind(
    "member_down",
    "cluster",
    "The cluster member of this balancer was removed, or its data cannot be trusted.",
    "Follow the event `member.failed` in the log. If the member was removed or its data is damaged, replace the "
    "member, as docs/how-to/running-a-cluster.md describes.",
)
DISK_HANGS = _kind(
    "disk_hangs",
    "cluster",
    "The cluster member of this balancer has waited for its disk for 4 s.",
    "Repair the disk of `data_dir`, or replace the member. Until then, do not stop or upgrade another member.",
)
DISK_SLOW = _kind(
    "disk_slow",
    "cluster",
    "Two syncs of this balancer's member within the last 30 s took a second or more.",
    "Move `data_dir` to a faster disk, or move other work away from this one.",
)
MEMBER_ON_LOOPBACK = _kind(
    "member_on_loopback",
    "cluster",
    "The address of this member in `members` leads to loopback, but the other members are remote.",
    "Set `bind` in `coordination.embedded`, or correct /etc/hosts. Then run `balancer upgrade`.",
)
NO_MAJORITY = _kind(
    "no_majority",
    "cluster",
    "The cluster has had no leader for 3 s, or for so long that this balancer has lost its lease. Or a new cluster has "
    "waited 10 s for its members.",
    "Start the missing members, or repair the network to them. Traffic continues, but locks and shared changes do not "
    "work. If the members are lost for ever, see docs/how-to/running-a-cluster.md.",
)
STORE_FULL = _kind(
    "store_full",
    "cluster",
    "The cluster refuses new keys. If ZooKeeper nodes fill its store, the problem and its remedy say so.",
    "Delete keys. An etcd also needs `etcdctl compaction`, `defrag` and `alarm disarm`.",
)
CUT_OFF = _kind(
    "cut_off",
    "cluster",
    "This balancer cannot use its cluster for another reason, or another process uses its name.",
    "`balancer cluster status` shows which members answer. Start them, or correct `coordination`. Traffic continues.",
)
BALANCER_FAILING = _kind(
    "balancer_failing",
    "cluster",
    "Another balancer of the cluster reports a problem that this one does not have.",
    "`balancer status` at that balancer has the details and remedies.",
)
BALANCER_NOT_READY = _kind(
    "balancer_not_ready",
    "cluster",
    "`/readyz` fails at another balancer of the cluster.",
    "Wait if it is starting or stopping. Otherwise, run `balancer status` there.",
)
BALANCER_MISSING = _kind(
    "balancer_missing",
    "cluster",
    "A balancer without an embedded member is stopped or cut off. With a member, the problem is `member_lost`.",
    "Start it, or repair its network. If it is retired, run `balancer cluster kv del /balancer/known/NAME`.",
)
RELEASES_DIFFER = _kind(
    "releases_differ",
    "cluster",
    "For some seconds, balancers have used different servers for a pool, and no deployment or push is under way. "
    "Drains, backups, discovered backends, and backends on loopback or Unix sockets do not count.",
    "Deploy one release with `balancer deploy POOL ADDRESS... --cluster`, or make the files alike. If the servers are "
    "meant to differ, give the pools different names.",
)
CLOCKS_MAY_DIFFER = 30.0  # seconds; no message between two balancers takes as long
BALANCER_CLOCK = _kind(
    "balancer_clock_differs",
    "cluster",
    f"A balancer's clock differs from that of the others by over {CLOCKS_MAY_DIFFER:g} s. Certificates, logins and "
    "logs depend on it.",
    "Synchronize the clocks with NTP.",
)
OF_OTHERS = frozenset(
    kind.name for kind in (BALANCER_FAILING, BALANCER_NOT_READY, BALANCER_MISSING, RELEASES_DIFFER, BALANCER_CLOCK)
)
"""These kinds follow from what other balancers report."""
FILE_REFUSED = _kind(
    "file_refused",
    "configuration",
    "The last reload failed, because the configuration file has mistakes.",
    "Correct the file, then run `balancer reload`.",
)
SHARED_CONFIG_BEHIND = _kind(
    "shared_config_behind",
    "configuration",
    "This balancer has refused the current version of a shared configuration, and so differs from the others.",
    "`balancer reload` shows why. Correct that on this machine, or push a version that fits all.",
)
SHARED_CONFIG_MISSING = _kind(
    "shared_config_missing",
    "configuration",
    "This balancer includes a shared configuration, but gets no valid version of it from the cluster.",
    "Give all balancers the same admin token, and run `balancer config push FILE`.",
)
DEPLOYMENT_ABANDONED = _kind(
    "deployment_abandoned",
    "configuration",
    "A deployment is under way, but no `balancer deploy` has driven it for 15 s. The traffic stays at its last step.",
    "Run `balancer deploy POOL --finish` or `balancer deploy POOL --undo`.",
)
DEPLOYMENT_KEPT = _kind(
    "deployment_kept",
    "configuration",
    "The file names other servers for a deployed pool. They did not answer, so the deployed ones still serve.",
    "Start these servers, and they take over. Or write the deployed addresses into the file, and reload.",
)
DEPLOYMENT_NOT_APPLIED = _kind(
    "deployment_not_applied",
    "configuration",
    "This balancer has missed a `deploy --cluster`, and cannot apply it, usually because no deployed server answers.",
    "Start these servers, and they take over. If they are outdated, run `balancer deploy POOL ADDRESS... --cluster`.",
)
DEPLOYMENT_NOT_STORED = _kind(
    "deployment_not_stored",
    "configuration",
    "The cluster's copy of a `deploy --cluster` cannot be written, or is not signed with this balancer's admin token.",
    "Allow the write. Or give all balancers the same admin token, and run `balancer deploy POOL ADDRESS... --cluster`.",
)
DRAIN_INHERITED = _kind(
    "drain_inherited",
    "configuration",
    "A drained backend, or one with the live weight 0, has got a new address in the file, and still gets no work.",
    "Put it into use (`balancer undrain`, `balancer weight`). If it should stay out of use, drain it again.",
)
DECISION_ORPHANED = _kind(
    "decision_orphaned",
    "configuration",
    "A drain, weight or deployment does not apply, because its server is in use under another name.",
    "Add the `was` line and reload, or end the decision.",
)
UPGRADE_FAILED = _kind(
    "upgrade_failed",
    "daemon",
    "An upgrade failed in the last hour, and none has succeeded since.",
    "Correct the cause, then run `balancer upgrade` again.",
)
CERTIFICATE_NOT_ORDERED = _kind(
    "certificate_not_ordered",
    "certificate",
    "An automatic certificate could not be ordered or renewed.",
    "Check that the name leads to this balancer, and that the authority can reach the balancer there.",
)
FILE_NEEDS_CARE = _kind(
    "file_needs_care",
    "certificate",
    "A certificate expires soon or has expired, or a replaced file cannot be used.",
    "Replace or correct the file or secret. The balancer then uses it without a reload.",
)
UPLOADS_DELAYED = _kind(
    "uploads_delayed",
    "configuration",
    "Within ten minutes, three request bodies of unknown length had not ended after 5 s of buffering.",
    "Write `buffer_requests: off` in the pool to stream them at once, or `buffer_requests: on` if its backends need a "
    "Content-Length. For a container, add the label `balancer.buffer_requests=off` or `=on`.",
)
PART_MISSING = _kind(
    "part_missing",
    "configuration",
    "The daemon has started without a folder, an error page, a TLS file, an access log, an address or buffer files.",
    "Provide it; the balancer then uses it without a reload. `balancer check` shows its place in the file.",
)
ADDRESS_LIST_UNUSABLE = _kind(
    "address_list_unusable",
    "configuration",
    "A file with networks is missing or invalid, so its previous content still applies.",
    "Correct the file. The balancer then uses it without a reload.",
)
OF_LABELS = "labels"  # the `reason` of a problem of the next kind that quotes labels
CONTAINERS = _kind(
    "containers",
    "containers",
    "The API of the containers does not answer, or labels have mistakes.",
    "`balancer containers` shows what the balancer can use.",
)
KUBERNETES_API = _kind(
    "kubernetes_api",
    "kubernetes",
    "The API server of Kubernetes fails, refuses the login or is silent. Pools keep their last known pods.",
    "Repair the API server, the login or its rights. The balancer tries again by itself.",
)
KUBERNETES_SERVICE = _kind(
    "kubernetes_service",
    "kubernetes",
    "The Service of a pool is missing, lacks the port, or has an address that no pod can have.",
    "Compare the pool's `backends_from` with `kubectl get endpointslices`.",
)
CLIENTS_REFUSED = _kind(
    "clients_refused",
    "requests",
    "A listener refused many requests or TLS handshakes for one reason: 20 and 5 % of its traffic, or more for logins "
    "and for what scanners cause too.",
    _LOOK_UP,
)
FILE_NOT_SENT = _kind(
    "file_not_sent",
    "files",
    "A file exists, but the balancer may not read or send it. Or the folder of a `files` route is missing.",
    "Correct the file, its folder or their permissions, or the settings of its route.",
)
TOKEN_DIFFERS = _kind(
    "token_differs",
    "cluster",
    "A running balancer has another cluster token than this one, or none.",
    "Give all balancers the same `token_file`.",
)
TOKEN_ROTATION = _kind(
    "token_rotation",
    "cluster",
    "`token_file` has two tokens, or the stored values are still moving to its token. The text names the next step.",
    "Run `balancer cluster token FILE --finish`, or delete the second token, and copy the file to all machines.",
)
MEMBER_LOST = _kind(
    "member_lost",
    "cluster",
    "A member is missing, but the cluster still has a majority. Unlisted learners of an automatic membership do not "
    "count. For an etcd, only the `endpoints` count, after 10 s.",
    "Start it, repair the network to it, or replace it as docs/how-to/running-a-cluster.md describes.",
)
TOLERANCE_LOW = _kind(
    "tolerance_low",
    "cluster",
    "For 10 s, fewer machines of the embedded cluster may fail than the number of its members suggests, and "
    "`member_lost` is not the only cause.",
    "Promote the learners, and let all members reach each other. `balancer cluster status` names them.",
)
FLOATING_NO_HOLDER = _kind(
    "floating_no_holder",
    "floating address",
    "No balancer holds the floating address, so visitors reach none.",
    "Make a balancer ready. Its `/readyz` says why it is not.",
)
FLOATING_TWO_HOLDERS = _kind(
    "floating_two_holders",
    "floating address",
    "Two machines hold the floating address, so connections may break.",
    "Let the heartbeats pass between the balancers: UDP, at the port of the members.",
)
FLOATING_NO_SUCCESSOR = _kind(
    "floating_no_successor",
    "floating address",
    "No balancer is known to be ready to take the floating address from its holder.",
    "Start another balancer, or make it ready. `balancer status` there has the cause.",
)
FLOATING_FAILED = _kind(
    "floating_failed",
    "floating address",
    "This balancer cannot hold the floating address, or its `command` fails.",
    "Correct the cause. The balancer tries again by itself.",
)
OTHER_CLUSTER = _kind(
    "other_cluster",
    "cluster",
    "Two clusters use the same list of `members`, usually because all listed machines lost their disks and founded a "
    "new one. Both could grant the same lock.",
    "Choose the data that counts. To keep a cluster that has a majority, stop the balancers of the other one, move "
    "their data directories away, and start them. Otherwise restore the old data: `balancer cluster snapshot --help`.",
)
BACKENDS_LEFT_OUT = _kind(
    "backends_left_out",
    "pool",
    "In the last 10 minutes, a registration of a backend was invalid or was not used.",
    "The log names the backends and the reason.",
)
LOOK_UPS_FAIL = _kind(
    "look_ups_fail",
    "names",
    "Lookups of host names began to fail in the last hour, so backends keep their old addresses.",
    "Repair the DNS server, or the network to it.",
)
LOG_LINES_LOST = _kind(
    "log_lines_lost",
    "log",
    "Lines of the access log or events were lost in the last minute, for example because the disk is full.",
    "Check the folder of the log and the room on its disk, or the program that reads the log.",
)
LOG_STALLED = _kind(
    "log_stalled",
    "log",
    "Standard error has accepted nothing for 2 s, although events of the supervisor wait.",
    "Check the program that reads the log, such as journald, or the disk. In a terminal, press Ctrl-Q. Traffic is not "
    "affected.",
)
NOT_SAVED = _kind(
    "not_saved",
    "disk",
    "Buffered bodies, certificates or the state for the next start could not be written, or the access log could not "
    "be opened again.",
    "Make room on the disk, or let the user of the balancer write to the folder.",
)
INTERNAL_ERROR = _kind(
    "internal_error",
    "daemon",
    "A fault of the balancer ended a request.",
    "Please report it, with the field `exception` from the log.",
)
DAEMON_CRASHED = _kind(
    "daemon_crashed",
    "daemon",
    "In the last 10 minutes, the supervisor was replaced, or the daemon started after a crash.",
    "Read the log of that time; an internal error is `daemon.crashed`. `dmesg` shows a kill for lack of memory.",
)
TASK_FAILED = _kind(
    "task_failed",
    "daemon",
    "A fault of the balancer interrupted one of its tasks or reports in the last 10 minutes.",
    "The task starts again by itself. Please report the event `task.failed`, with its field `exception` from the log.",
)
NOTIFY_FAILS = _kind(
    "notify_fails",
    "notify",
    "The webhook of `notify` did not accept the last message.",
    "Repair the receiver, or correct `notify.url`. Then run `balancer notify test`. Traffic is not affected.",
)
TRACES_LOST = _kind(
    "traces_lost",
    "tracing",
    "The collector of traces began to fail in the last 10 minutes, or traces were lost because of it.",
    "Start or repair the collector, or correct `tracing.collector`. Traffic is not affected.",
)
ROLE_MISSING = _kind(
    "role_missing",
    "configuration",
    "A health check probably selects a role, but has no `role`.",
    "Add the key to the file, then run `balancer reload`.",
)
HTTP2_MISSING = _kind(
    "http2_missing",
    "http2",
    "The library for HTTP/2 is missing.",
    "Install what is missing, then run `balancer upgrade`.",
)
HTTP3_MISSING = _kind(
    "http3_missing",
    "http3",
    "The libraries for HTTP/3 are missing, so clients use TCP.",
    "Install what is missing, then run `balancer upgrade`.",
)
HTTP3_HANDSHAKES_FULL = _kind(
    "http3_handshakes_full",
    "http3",
    "In the last minute, a worker was at its limit of open QUIC handshakes. Further clients try again, or use TCP.",
    "If it lasts, look for a flood on the UDP port, or raise `workers`.",
)
