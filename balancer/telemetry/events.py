"""Table of all events that the daemon logs, with their fields and descriptions.

An event reports a change of state. Single requests belong in the access log. But three kinds of single failures are
events, too: refused requests, failed handshakes, and failed attempts. The first two are limited to a few lines per
minute, and failed attempts have the level debug.

Names have the form `subject.verb_past`. The names of fields contain their unit (`duration_ms`). Log calls use the
constants of this module, such as `log.info(events.WORKER_STARTED, worker=1)`. A test refuses other names and fields.
"""

import msgspec


class Event(msgspec.Struct, frozen=True):
    """One event. Each event can also have the fields time, level, event, process and exception."""

    name: str
    help: str
    fields: tuple[str, ...] = ()


EVENTS: dict[str, Event] = {}


def _event(name: str, help_text: str, *fields: str) -> str:
    EVENTS[name] = Event(name, help_text, fields)
    return name


DAEMON_STARTED = _event(
    "daemon.started",
    "All workers are ready. `compiled_parts` shows which compiled parts are in use.",
    *("version", "compiled_parts", "workers", "generation"),
)
DAEMON_STOPPING = _event(
    "daemon.stop_requested",
    "The daemon received a signal to stop. With `log.level: debug`, there is another event for each step of the stop.",
    "signal",
    "phase",
)
DAEMON_STOPPED = _event("daemon.stopped", "All processes of the daemon have ended.", "duration_ms")

LISTENER_OPENED = _event(
    "listener.opened", "A reload opened a socket for a new address or worker.", "listener", "address"
)
LISTENER_CLOSED = _event("listener.closed", "An address accepts no more connections.", "listener", "address")
UDP_SESSIONS_LOST = _event(
    "listener.udp_sessions_lost",
    "A worker could not take over all UDP sessions from its predecessor. Their clients get new sessions.",
    *("listener", "error"),
)
UDP_LOOP = _event(
    "listener.udp_loop",
    "A backend has the address of its own UDP listener. It counts as refusing, because datagrams would circle.",
    *("listener", "address"),
)
HANDSHAKE_FAILED = _event(
    "listener.handshake_failed",
    "A TLS handshake with a client failed.",
    *("listener", "client", "reason", "detail", "unlogged"),
)
PROXY_HEADER_REFUSED = _event(
    "listener.proxy_header_refused",
    "A connection was closed because it did not begin with a valid header of the PROXY protocol.",
    *("listener", "client", "reason", "detail", "unlogged"),
)
FLOOD_STOPPED = _event(
    "listener.flood_stopped",
    "A client sent a flood over HTTP/2 or HTTP/3, so its connection was closed or a stream was reset.",
    *("listener", "client", "reason", "detail", "unlogged"),
)
CLIENT_FLOODS = _event(
    "listener.client_floods",
    "One client sends most requests of a listener, at a high rate. `per_second` and the fraction `share` are "
    "estimates of one worker. Each worker logs this at most every 20 s for a client.",
    *("listener", "client", "per_second", "share"),
)
CONNECTIONS_FULL = _event(
    "listener.connections_full",
    "A limit of client connections is reached. Idle connections are closed to make room. If none is idle, new clients "
    "are `refused`.",
    *("listener", "limit", "refused", "unlogged"),
)

WORKER_STARTED = _event("worker.started", "A worker process was started.", "worker", "pid")
WORKER_READY = _event("worker.became_ready", "A worker serves requests.", "worker", "pid", "generation")
WORKER_ENDED = _event("worker.ended", "A worker process ended.", "worker", "pid", "code", "signal", "asked")
WORKER_DELAYED = _event(
    "worker.restart_delayed",
    "A worker has ended several times, so its next start is delayed.",
    "worker",
    "delay_ms",
    "ends",
)
WORKER_KILLED = _event(
    "worker.killed", "A worker did not respond to the supervisor and was killed.", "worker", "pid", "silence_ms"
)
WORKER_FAILED = _event(
    "worker.failed", "A worker could not start, or did not carry out a command of the supervisor.", "worker", "error"
)
WORKER_ORPHANED = _event(
    "worker.orphaned",
    "The supervisor is gone. The worker serves until new workers take over, or the daemon ends.",
    "reason",
)
DAEMON_CRASHED = _event(
    "daemon.crashed", "The supervisor ended because of an internal error. The field `exception` shows the place."
)
SUPERVISOR_REPLACED = _event(
    "daemon.supervisor_replaced",
    "A new supervisor serves in place of one that died or froze. `number` counts the replacements since the start.",
    *("cause", "number"),
)
PART_MISSING = _event(
    "daemon.part_missed",
    "The daemon starts without a folder, an error page, a TLS file, an access log or an address.",
    "part",
    "problem",
)
PART_FOUND = _event("daemon.part_found", "A part that was missing at the start is in use now.", "part")
DAEMON_RECOVERED = _event("daemon.recovered", "The daemon has started after a crash, a kill or a power loss.")
TASK_FAILED = _event(
    "task.failed",
    "An internal error interrupted a task, which starts again, or a report. Please report it, with the field "
    "`exception`.",
    *("task", "error", "unlogged"),
)
UPGRADE_BEGAN = _event("daemon.upgrade_began", "The installed version was started beside the running one.", "version")
UPGRADE_FAILED = _event(
    "daemon.upgrade_failed", "The installed version could not take over. The running version continues.", "error"
)
UPGRADE_INCOMPLETE = _event(
    "daemon.upgrade_incomplete", "The installed version has taken over, but its cluster member is down.", "error"
)
STEPPED_DOWN = _event(
    "daemon.stepped_down",
    "Another supervisor has taken over. This one finishes its requests and tunnels, and ends.",
    "version",
    "successor",
)
KEEPER_FAILED = _event("keeper.failed", "The keeper process has ended or does not respond.", "error")
FORK_SERVER_LOST = _event(
    "daemon.fork_server_lost",
    "The fork server has ended or does not respond. New workers start from the installed files, which takes longer.",
    "error",
    "remedy",
)
RUNS_AS_ROOT = _event(
    "daemon.runs_as_root", "The daemon was started as root without `user`, so all its processes run as root.", "remedy"
)
USER_IGNORED = _event(
    "daemon.user_ignored", "The daemon was not started as root, so it cannot change to `user`.", "user"
)
RELOADED = _event("config.reloaded", "A new configuration is in use.", "generation", "changes", "duration_ms")
SHARED_CONFIG_PUSHED = _event(
    "config.pushed",
    "A push of a shared configuration has ended. `result` is done, refused, rolled_back or incomplete.",
    "name",
    "result",
    "summary",
)
SHARED_CONFIG_IN_USE = _event(
    "config.shared_in_use", "This balancer uses this version of a shared configuration.", "name", "version"
)
SHARED_CONFIG_ROLLED_BACK = _event(
    "config.shared_rolled_back", "A push was not completed, so this balancer returns to the version before it.", "name"
)
RELOAD_UNNEEDED = _event(
    "config.reload_unneeded", "The configuration was read again and has not changed.", "generation"
)
RELOAD_REFUSED = _event(
    "config.reload_refused",
    "The new configuration was refused. The previous one stays in use.",
    "generation",
    "problems",
)

CERTIFICATE_EXPIRED = _event(
    "certificate.expired",
    "A certificate in use has expired. Clients and backends that verify it refuse it.",
    "file",
    "user",
    "detail",
)
CERTIFICATE_NEEDS_CARE = _event(
    "certificate.needs_care",
    "A certificate in use expires soon, or the order of its chain file is wrong. It still works.",
    *("file", "user", "detail"),
)
ADDRESS_LIST_NOT_REPLACED = _event(
    "address_list.not_replaced",
    "A file with networks has changed, but cannot be used. Its previous content stays in use.",
    "problem",
)
FILES_NOT_REPLACED = _event(
    "certificate.not_replaced",
    "TLS files, error pages, or files with secrets were replaced, but the new ones cannot be used. The "
    "previous ones stay in use.",
    "problem",
)

CERTIFICATE_ISSUED = _event(
    "certificate.issued",
    "An authority issued an automatic certificate, which is now in use.",
    *("host", "authority", "expires"),
)
CERTIFICATE_RECEIVED = _event(
    "certificate.received",
    "Another balancer ordered an automatic certificate, which is now in use here as well.",
    *("host", "expires"),
)
ORDERS_INTERRUPTED = _event(
    "certificate.orders_interrupted",
    "An internal error (`task.failed`) interrupts the work on automatic certificates for a minute. Certificates stay "
    "in use.",
)
CERTIFICATE_ORDER_FAILED = _event(
    "certificate.order_failed",
    "An automatic certificate could not be ordered or renewed. The previous one stays in use. `failures` is the number "
    "of failed orders in a row.",
    *("host", "error", "failures", "next_attempt"),
)
CERTIFICATE_NOT_SAVED = _event(
    "certificate.not_saved",
    "An automatic certificate is in use, but could not be saved. The daemon tries it again every minute.",
    *("file", "error"),
)
CERTIFICATE_RECORD_LEFT = _event(
    "certificate.record_left",
    "The DNS record of a challenge could not be removed. It does no harm, and you can delete it at the provider.",
    *("host", "error"),
)
PLACEHOLDER_USED = _event(
    "certificate.placeholder_used",
    "A listener has no certificate yet. It uses a self-signed one, which clients do not trust, until the first "
    "automatic certificate is there.",
    "listener",
)

DEPLOYMENT = _event(
    "live.deployment",
    "`balancer deploy` has changed a pool. `action` is begin, adopt, shift, commit, stop_lending, finish or undo.",
    "pool",
    "action",
    "percent",
    "backends",
)
DEPLOYMENT_TAKEN = _event(
    "live.deployment_taken",
    "This balancer has caught up with a `deploy --cluster`. `in_use` is false if the backends of its file apply.",
    "pool",
    "backends",
    "in_use",
)
RESTRICTION_BEGAN = _event("live.restriction_began", "An operator began a local block or maintenance.", "decision")
RESTRICTION_ENDED = _event(
    "live.restriction_ended", "A block or maintenance has run out, or an operator ended a local one.", "decision"
)
LIVE_CHANGE_ENDED = _event(
    "live.change_ended",
    "An edit of the configuration file ended a deployment, an added backend, a live weight or a drain.",
    "change",
)
FILE_SERVERS_SILENT = _event(
    "live.file_servers_silent",
    "The file names other servers for a deployed pool, and they did not answer.",
    "problem",
)
FILE_OVERRIDDEN = _event(
    "live.differs_from_file",
    "After a start or reload, deployments, drains, weights or added backends still override the file.",
    "overrides",
)
ADMIN_CLIENT_REFUSED = _event(
    "admin.client_refused",
    "A TLS handshake at the admin address has failed. `unlogged` is as in `member.client_refused`.",
    *("client", "reason", "unlogged"),
)
RECORD_NOT_SAVED = _event(
    "daemon.record_not_saved",
    "The daemon's record could not be written to the runtime folder, so commands may need `--admin`.",
    "path",
    "error",
)
STATE_NOT_SAVED = _event(
    "state.not_saved",
    "The state folder cannot be used. A reboot would end deployments, live changes and the sessions of clients.",
    "path",
    "error",
    "remedy",
)
STATE_MOVED = _event(
    "state.moved",
    "The configuration file has another path, so the daemon has renamed the directory of its saved state.",
    "path",
    "former",
)
STATE_TIED_TO_RELEASE = _event(
    "state.tied_to_release",
    "The daemon was started inside a release folder, so a start in the next one may be refused.",
    "problem",
    "remedy",
)
LIVE_CHANGES_NOT_SAVED = _event(
    "live.not_saved",
    "Weights and drains of operators are in use, but could not be saved for the next start.",
    "path",
    "error",
)
HISTORY_LOST = _event(
    "live.history_lost", "The local entries of `balancer history` cannot be read or saved.", "path", "error"
)
LIVE_CHANGES_UNREADABLE = _event(
    "live.unreadable", "The saved deployments, weights and drains cannot be read.", "path", "error", "kept_as"
)

NAME_FAILED = _event(
    "name.resolve_failed", "The host name of a backend has no address.", "pool", "backend", "host", "error"
)
LOOK_UPS_FAIL = _event(
    "name.look_ups_fail",
    "Lookups of host names fail. All names keep their addresses.",
    "host",
    "error",
)
NAMES_NOT_SAVED = _event(
    "name.not_saved", "The addresses of host names could not be saved for the next start.", "path", "error"
)
NAMES_UNREADABLE = _event(
    "name.unreadable", "The saved addresses of host names cannot be read. They are looked up again.", "path", "error"
)
ADDRESSES_LEFT_OUT = _event(
    "name.addresses_left_out",
    "A host name has more addresses than the daemon has room for. Only some of them are used.",
    "pool",
    "backend",
    "count",
)
LOOK_UPS_WORK = _event("name.look_ups_work", "Lookups of host names work again.")

BACKEND_HEALTHY = _event(
    "backend.became_healthy",
    "The health checks of the backend pass. `role` is the `health_check.role` of the pool, if it has one.",
    *("pool", "backend", "address", "evidence", "role"),
)
BACKEND_UNHEALTHY = _event(
    "backend.became_unhealthy",
    "The health checks of the backend fail. If the pool has a `role`, all connections to the backend end.",
    *("pool", "backend", "address", "evidence", "role"),
)
BACKEND_EJECTED = _event(
    "backend.ejected",
    "The backend failed requests of clients. It gets only trials until it answers again, at first for `duration_ms`.",
    "pool",
    "backend",
    "address",
    "cause",
    "evidence",
    "duration_ms",
)
BACKEND_HANGS = _event(
    "backend.hangs",
    "The backend has answered none of several requests of a worker for at least 5 s. `waiting` of them still wait. "
    "Each worker logs this at most every 10 s for a hang.",
    *("pool", "backend", "address", "waiting", "silent_ms"),
)
HANG_ENDED = _event(
    "backend.hang_ended",
    "A backend that hung has answered, refused or closed a connection. Or it was removed, or `outlier_detection` "
    "changed.",
    *("pool", "backend", "address"),
)
BACKEND_RESTS = _event(
    "backend.rests",
    "The backend answered `status` with Retry-After, so it gets no requests for `duration_ms`. This needs "
    "`respect_retry_after`.",
    *("pool", "backend", "address", "status", "duration_ms"),
)
BACKEND_SILENT = _event(
    "backend.fell_silent",
    "The backend answers none of several requests of a worker, while the others answer theirs. `waiting` of them still "
    "wait. Until it answers, the worker only sends it single requests as a trial.",
    "pool",
    "backend",
    "address",
    "waiting",
    "silent_ms",
)
PROTECTIONS_SUSPENDED = _event(
    "pool.protections_suspended",
    "The working backends of the pool are overloaded. So the `backends` that are ejected, unhealthy, silent, slow "
    "or in slow start get their whole share again. Each worker logs this at most every 10 s for a pool.",
    *("pool", "backends"),
)
ATTEMPTS_WASTED = _event(
    "pool.attempts_wasted",
    "For `duration_ms`, a worker has seen most attempts of the pool wasted: after about `patience_ms`, their clients "
    "left or a timeout ended them. Responses usually take `usual_ms`, or 0 if that is unknown. Each worker logs this "
    "every 5 s while it lasts, with or without `adaptive_concurrency`.",
    *("pool", "wasted_percent", "duration_ms", "patience_ms", "usual_ms"),
)
WASTE_ENDED = _event(
    "pool.waste_ended",
    "After `pool.attempts_wasted`, most attempts of this worker get a response again, or none come, or a limit began.",
    "pool",
)
OVERLOAD_BEGAN = _event(
    "pool.overload_began",
    "The backends seem to have a backlog: their health checks time out, or `adaptive_concurrency` has seen most "
    "attempts wasted. So the pool now "
    "holds requests back. With `one_client`, it limits only the client that caused the waste.",
    *("pool", "one_client"),
)
OVERLOAD_MEASURED = _event(
    "pool.overload_measured",
    "The pool gets more requests than it can serve. The rates are means since the previous such event, and this load "
    "would need `missing_backends` more than the `backends` in use. With `one_client`, the rates are those of this "
    "client. This is logged at most every 10 s for a pool, once the limit shows what the pool can serve.",
    *("pool", "limit", "served_per_second", "offered_per_second", "backends", "missing_backends", "one_client"),
)
OVERLOAD_ENDED = _event(
    "pool.overload_ended",
    "The pool has had no adaptive limit for 3 s, because no request had to wait, or because the limit did not help.",
    *("pool", "duration_ms"),
)
EJECTION_DETECTED = _event(
    "backend.ejection_detected",
    "The backend would have been ejected or slowed. `kept_by` is the setting that prevented it: observe "
    "or max_ejected. The latter also stands for a pool in which no other backend does better.",
    "pool",
    "backend",
    "address",
    "cause",
    "evidence",
    "kept_by",
)
BACKEND_HALF_OPEN = _event(
    "backend.half_opened",
    "The time of the ejection is over. One request decides whether the backend returns.",
    "pool",
    "backend",
    "address",
    "evidence",
)
BACKEND_RETURNED = _event(
    "backend.returned", "The backend is no longer ejected.", "pool", "backend", "address", "cause", "evidence"
)
BACKEND_SLOWED = _event(
    "backend.slowed",
    "The backend is much slower than its pool and gets a smaller share of the traffic.",
    "pool",
    "backend",
    "address",
    "evidence",
)
BACKEND_SPED_UP = _event(
    "backend.sped_up", "The backend gets a larger share of the traffic again.", "pool", "backend", "address", "evidence"
)
BACKEND_WEIGHT_SET = _event(
    "backend.weight_set", "An operator changed the weight of the backend.", "pool", "backend", "weight", "before"
)
BACKEND_DRAIN_BEGAN = _event("backend.drain_began", "An operator drained the backend.", "pool", "backend")
BACKEND_SESSIONS_ENDED = _event(
    "backend.sessions_ended",
    "An operator drained the backend with `--keep-sessions`, and now its last session has ended.",
    "pool",
    "backend",
)
BACKEND_DRAIN_ENDED = _event("backend.drain_ended", "An operator ended the drain of the backend.", "pool", "backend")
SESSIONS_LOST = _event("sessions.lost", "A reload has moved or ended sticky sessions.", "problems")
SESSION_HISTORY_LOST = _event(
    "sessions.history_lost",
    "The former names of backends cannot be read or saved, so a restart ends the sessions from before a rename.",
    "path",
    "error",
)
SESSION_SECRET_NOT_SAVED = _event(
    "sessions.secret_not_saved",
    "The secret of sticky sessions could not be read or saved. After the next start, sessions may move.",
    "path",
    "error",
)
PANIC_BEGAN = _event(
    "pool.panic_began",
    "Too few backends of the pool are usable. Backends that fail their health checks are used, too.",
    "pool",
    "evidence",
)
PANIC_ENDED = _event("pool.panic_ended", "Enough backends of the pool are usable again.", "pool", "evidence")
POOL_WENT_DOWN = _event(
    "pool.went_down",
    "No backend of the pool is usable. Clients get 503, unless the route has a fallback.",
    "pool",
    "evidence",
    "role",
)
POOL_CAME_BACK = _event(
    "pool.came_back",
    "The pool is no longer down. It has usable backends again, or its failing backends were drained or removed.",
    "pool",
    "evidence",
)

EVENT_LOG_RECOVERED = _event(
    "event_log.write_recovered",
    "Standard error accepts lines again. `lost` lines of this process are missing. This event has the level error.",
    "lost",
)
ACCESS_LOG_WRITE_FAILED = _event(
    "access_log.write_failed",
    "The access log cannot be written. Lines are lost until writing works again.",
    "path",
    "error",
)
ACCESS_LOG_WRITE_RECOVERED = _event(
    "access_log.write_recovered", "The access log can be written again. `lost` lines are missing.", "path", "lost"
)
ACCESS_LOG_QUEUE_FULL = _event(
    "access_log.queue_full",
    "Lines of the access log are lost because the disk or the reader is too slow. Logged at most once a minute.",
    "path",
)
ACCESS_LOG_REOPENED = _event("access_log.reopened", "The file of the access log was opened again.", "path")
ACCESS_LOG_REOPEN_FAILED = _event(
    "access_log.reopen_failed",
    "The new file of the access log cannot be opened. The old one stays in use.",
    "path",
    "error",
)

PROVIDER_FAILED = _event(
    "provider.failed", "The keys for `jwt` or `oidc` cannot be fetched. Known keys stay in use.", "issuer", "error"
)
PROVIDER_RECOVERED = _event("provider.recovered", "The keys of a provider can be fetched again.", "issuer")
PROVIDER_KEYS_CHANGED = _event("provider.keys_changed", "A provider has sent its first keys, or other keys.", "issuer")
PROVIDERS_NOT_SAVED = _event(
    "provider.keys_not_saved", "The keys of providers cannot be saved for the next start.", "path", "error"
)
PROVIDERS_UNREADABLE = _event("provider.keys_unreadable", "The saved keys of providers are ignored.", "path", "error")
LOGIN_PROBLEM_FOUND = _event(
    "provider.problem_found",
    "Logins have begun to fail, for example because of a wrong secret, callback or clock.",
    *("issuer", "client_id", "problem"),
)

NOTIFY_SENT = _event(
    "notify.sent",
    "The webhook has accepted a message about this many problems that `began` or `ended`.",
    "began",
    "ended",
)
NOTIFY_FAILED = _event(
    "notify.failed", "The webhook has begun to fail. The message is retried, and traffic is not affected.", "error"
)
NOTIFY_GAVE_UP = _event(
    "notify.gave_up",
    "The webhook has failed for an hour, so the message about this many problems that `began` or `ended` is lost.",
    *("began", "ended"),
)
TRACE_EXPORT_FAILED = _event(
    "tracing.export_failed", "The collector does not accept traces. Traffic is not affected.", "collector", "error"
)
TRACE_EXPORT_RECOVERED = _event("tracing.export_recovered", "The collector accepts traces again.", "collector")
TRACE_COLLECTOR_WARNS = _event(
    "tracing.collector_warns",
    "The collector has accepted traces, but sent a warning. This is logged at most once a minute.",
    *("collector", "message"),
)
TRACES_LOST = _event(
    "tracing.traces_lost",
    "The traces of `count` requests did not reach the collector. Each `reason` is logged at most once a minute.",
    *("reason", "count"),
)

REQUEST_REFUSED = _event(
    "request.refused",
    "A request of a client was refused for the reason in `detail`.",
    *("listener", "client", "method", "target", "reason", "detail", "unlogged"),
)
REQUEST_FAILED = _event(
    "request.failed",
    "An internal error ended a request, and its client got 500. The field `exception` shows the place. Please report "
    "it.",
    *("request_id", "unlogged"),
)
RATE_LIMIT_EXCEEDED = _event(
    "request.over_rate_limit",
    "A client exceeded a rate limit. `result` is refused, or observed if the limit only observes. `proxied` is true "
    "if the client looks like a proxy that is missing in `trusted_proxies`.",
    *("listener", "client", "rate_limit", "result", "unlogged", "proxied"),
)
REDIRECT_LOOP = _event(
    "request.redirect_loop",
    "Backends redirect GET requests to their own URL, and set no cookie. So browsers repeat the request until they "
    "give up. `url` is an example, without its query. Each worker logs a pool at most once in 20 s.",
    *("pool", "status", "url"),
)
FILE_NOT_SENT = _event(
    "file.not_sent",
    "A file exists, but the balancer may not read or send it. Or its compressed copy is too old, `internal_files` "
    "does not allow it, or the folder of a route is missing.",
    *("path", "detail", "unlogged"),
)
ATTEMPT_FAILED = _event(
    "attempt.failed",
    "An attempt at a backend failed. This event has the level debug.",
    "request_id",
    "pool",
    "backend",
    "reason",
    "detail",
)
SCRIPT_REPORTED_ERRORS = _event(
    "script.reported_errors",
    "A script of a FastCGI backend wrote to its error stream.",
    *("pool", "backend", "request_id", "message", "unlogged"),
)
FUNCTION_STARTED = _event("function.started", "A process has imported the function of a route.", "function", "pid")
FUNCTION_FAILED = _event(
    "function.failed",
    "The process of a function has ended, is stuck, could not be started, or did not exit in time.",
    *("function", "error"),
)
FUNCTION_PRINTED = _event(
    "function.printed",
    "The process of a function wrote a line or a record of `logging`, or a call raised an exception. Each level has "
    "at most 6,000 events a minute; `unlogged` counts the others.",
    *("function", "text", "unlogged"),
)
UPLOAD_NOT_STORED = _event(
    "upload.not_stored",
    "The body of a request could not be stored on the disk or in `buffer_space`, and its backend needs the length. So "
    "the request got 503.",
    *("folder", "error", "unlogged"),
)
UPLOAD_NOT_BUFFERED = _event(
    "upload.not_buffered",
    "An upload could not be stored on the disk, so it is streamed. Give `TMPDIR` a writable directory.",
    *("folder", "error", "unlogged"),
)
UPLOAD_DELAYED = _event(
    "upload.delayed",
    "A body of unknown length had not ended after 5 s, so its backend gets it as a stream from now on.",
    *("pool", "unlogged"),
)
RESPONSE_NOT_STORED = _event(
    "response.not_stored",
    "A response for a slow client could not be stored on the disk, so its backend waits for the client.",
    *("folder", "error", "unlogged"),
)

PEER_CONNECTED = _event("peer.connected", "The member is connected to another member.", "peer", "address")
PEER_LOST = _event(
    "peer.lost",
    "The connection to another member failed. Each reason is logged once for each outage.",
    "peer",
    "address",
    "reason",
)
PEER_REFUSED = _event(
    "peer.refused",
    "A connection between two members was refused, for example because they belong to different clusters, "
    "or because a certificate has expired. Both members log this event.",
    "peer",
    "address",
    "reason",
    "refused_by",
)
MEMBER_START_DELAYED = _event(
    "member.start_delayed",
    "The first start of a member waits for other members, or until the member is added to the cluster.",
    "name",
    "reason",
    "unreached",
)
FOUNDING_AGREED = _event(
    "member.founding_agreed",
    "All members in the file have confirmed that they are new, and found the cluster.",
    "name",
    "cluster",
)
MEMBER_BEGAN = _event("member.began", "The member belongs to a cluster and may vote.", "name", "cluster", "node")
MEMBERS_CHANGED = _event(
    "cluster.members_changed",
    "The leader has changed an automatic membership. The member `name` was `added`, `replaced`, `chosen` for a vote, "
    "`promoted`, `demoted` because it stops or was behind for 20 s, `moved` to another address, or `evicted` as a "
    "dead, unlisted learner.",
    "action",
    "name",
    "voters",
)
OTHER_CLUSTER = _event(
    "cluster.other_found",
    "A member of another cluster runs at a listed address, or lists this member. The two clusters refuse each other.",
    "address",
    "cluster",
)
MEMBER_FAILED = _event(
    "member.failed", "The member cannot run, or its log cannot be trusted. Traffic continues.", "error"
)
DISK_HANGS = _event(
    "member.disk_hangs",
    "A write or sync of the member has not ended for seconds. The member is no part of a majority for writes, and "
    "gives up its leadership.",
    "name",
    "waited_ms",
)
DISK_RECOVERED = _event("member.disk_recovered", "The disk of the member answers again.", "name", "waited_ms")
DISK_SLOW = _event(
    "member.disk_slow",
    "Two syncs of the member within 30 s took a second or more. Locks can time out.",
    "name",
    "sync_ms",
)
MEMBER_ON_LOOPBACK = _event(
    "member.on_loopback", "The member listens only on loopback, but the others are remote.", "reason", "remedy"
)
MAJORITY_LOST = _event(
    "cluster.majority_lost", "The cluster has had no leader for 3 s, or for 10 s after a start.", "reason", "remedy"
)
MAJORITY_RETURNED = _event("cluster.majority_returned", "The cluster has a leader again.")
TOLERANCE_LOW = _event(
    "cluster.tolerance_low",
    "For 10 s, fewer machines may fail than the number of members suggests.",
    "reason",
    "remedy",
)
MEMBER_MOVED = _event(
    "member.address_differs",
    "The configuration file of this member gives another address for it than the cluster has. The other "
    "members use the address that the cluster has.",
    "name",
    "reason",
)
CLIENT_REFUSED = _event(
    "member.client_refused",
    "A client could not connect to the coordination API, for example because it has no valid certificate. Each reason "
    "of each client is logged at most once a minute; `unlogged` counts the attempts in between.",
    *("client", "reason", "unlogged"),
)
FLOATING_TAKEN = _event("floating.taken", "This balancer holds the floating address, also after an upgrade.", "address")
FLOATING_RELEASED = _event("floating.released", "This balancer no longer holds the floating address.", "address")
FLOATING_FAILED = _event("floating.failed", "The process for the floating address failed, and starts again.", "error")
MEMBER_READY = _event("member.became_ready", "The coordination API of the member answers.", "name", "address", "engine")
MEMBER_ENDED = _event("member.ended", "The member process ended and will be started again.", "ends", "delay_ms")
MEMBER_KILLED = _event("member.killed", "The member process did not respond and was killed.", "pid", "silence_ms")
MEMBER_NOT_SAVED = _event(
    "member.not_saved",
    "The path of the member's data could not be saved. So the next start cannot detect a wrong or empty `data_dir`.",
    "path",
    "error",
)
MEMBER_SUSPECT = _event(
    "member.became_suspect",
    "The data of the member cannot be trusted, so the member is not started again. The event before this "
    "one names the remedy.",
    "data_dir",
)

CLUSTER_CUT_OFF = _event(
    "cluster.was_cut_off",
    "A part of the balancer has not reached the cluster for 3 s. It continues with the last known state and tries "
    "again.",
    "part",
    "error",
)
ETCD_OUTDATED = _event(
    "cluster.etcd_outdated",
    "This version of etcd may renew a lease that has ended. Then two clients can hold the same lock.",
    "version",
    "fixed_in",
    "endpoints",
)
CLUSTER_REACHED = _event("cluster.was_reached", "A part of the balancer can reach the cluster again.", "part")
CACHE_UNAVAILABLE = _event(
    "cache.open_failed",
    "The system refused the memory for the cache, for example because of `ulimit -f`. Requests go to the backends. The "
    "next reload tries again.",
    "error",
)
CACHE_PURGED = _event(
    "cache.purged",
    "An operator removed responses from the cache. `by` is the balancer that got the command for the whole cluster, or "
    "empty. An empty `url` with `prefix` means all responses.",
    *("url", "prefix", "entries", "by"),
)
CHANGE_TAKEN = _event(
    "cluster.change_taken",
    "The balancer has learned of a decision for the whole cluster. `weight` and `drained` are what the cluster now "
    "says of the backend. For a block or maintenance, `backend` is the network or the route.",
    *("pool", "backend", "weight", "drained", "decision", "by"),
)
CHANGE_COPIED = _event(
    "cluster.change_copied",
    "The balancer now uses another cluster or etcd, and has copied a decision of its earlier cluster there.",
    *("pool", "backend", "weight", "drained", "decision"),
)
CLUSTER_REQUEST_REFUSED = _event(
    "cluster.request_refused",
    "The member refused a call, because its client has no valid user, or the user may not make this call. Each reason "
    "is logged at most once a minute for a client, a method and a user.",
    *("method", "user", "client", "reason"),
)
CLUSTER_ADMINISTERED = _event(
    "cluster.was_administered",
    "A client changed users, roles or members, or saved a backup. `user` is empty if the cluster has no users.",
    *("method", "user", "client", "subject"),
)
KEY_IGNORED = _event(
    "cluster.key_ignored", "A key in the cluster has a value that the balancer cannot use.", "part", "key", "reason"
)
NODE_JOINED = _event(
    "node.joined", "A balancer of the cluster is running. This is also logged for the balancer itself.", "node"
)
NODE_LEFT = _event("node.left", "A balancer has stopped or lost its connection to the cluster.", "node")
SUCCESSOR_NOT_ANNOUNCED = _event(
    "node.upgrade_not_announced",
    "The cluster did not answer during an upgrade. For some seconds, `drain --cluster --wait` ignores this balancer.",
    "error",
)
NODE_NAME_TAKEN = _event(
    "node.name_taken",
    "Another process uses the name of this balancer. This balancer takes part in the cluster when the "
    "other process has ended.",
    "node",
    "key",
)
DUTY_BEGAN = _event("duty.began", "This balancer now does this task for all balancers.", "duty", "token")
DUTY_ENDED = _event(
    "duty.ended", "This balancer no longer does this task. Another one can take it over.", "duty", "reason"
)

REGISTRATION_REFUSED = _event(
    "registration.refused",
    "A program registered a backend with an invalid value. A previous valid value stays in use.",
    "pool",
    "key",
    "problem",
)
REGISTRATION_LEFT_OUT = _event(
    "registration.left_out",
    "Some registered backends are not used, for the reason in `reason`. This is logged once until all of "
    "them are in use.",
    "pool",
    "backends",
    "count",
    "reason",
)
REGISTRATIONS_NOT_SAVED = _event(
    "registration.not_saved",
    "Registered backends are in use, but could not be saved for the next start.",
    "path",
    "error",
)
REGISTRATIONS_UNREADABLE = _event(
    "registration.unreadable", "The saved registered backends cannot be read.", "path", "error"
)

KUBERNETES_LOST = _event(
    "kubernetes.lost",
    "A list or a watch at the API server has failed. The last known pods stay in use.",
    "namespace",
    "error",
)
KUBERNETES_RECOVERED = _event("kubernetes.recovered", "Lists and watches work again.", "namespace")
KUBERNETES_SERVICE_UNUSABLE = _event(
    "kubernetes.service_unusable",
    "The Service of a pool is missing, lacks the port, or has an address that is refused.",
    "pool",
    "problem",
)
KUBERNETES_NOT_SAVED = _event(
    "kubernetes.not_saved", "The pods are in use, but could not be saved for the next start.", "path", "error"
)
KUBERNETES_UNREADABLE = _event("kubernetes.unreadable", "The saved pods cannot be read.", "path", "error")

CONTAINERS_REACHED = _event(
    "containers.reached", "The API of the containers answers. `count` is the number of containers.", "api", "count"
)
CONTAINERS_LOST = _event(
    "containers.lost",
    "The API of the containers does not answer. The known containers stay in use.",
    "api",
    "error",
)
LABELS_REFUSED = _event(
    "containers.labels_refused",
    "Labels of a container cannot be used, so a router, a backend or the choice of a network is ignored.",
    "container",
    "subject",
    "problem",
)
CONTAINERS_NOT_SAVED = _event(
    "containers.not_saved",
    "The containers are in use, but could not be saved for the next start.",
    "path",
    "error",
)
CONTAINERS_UNREADABLE = _event("containers.unreadable", "The saved containers cannot be read.", "path", "error")

LIBRARY_LOGGED = _event("library.logged", "A library or the event loop wrote a message.", "logger", "message")
