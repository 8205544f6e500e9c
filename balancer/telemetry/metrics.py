"""Table of all metric families, with their kinds, descriptions and labels."""

from enum import StrEnum
from typing import Final

import msgspec

# The upper bounds of the buckets in our histograms, in seconds. The ratio between two bounds is at most 1.7, and
# finding a bucket takes 0.1 us. The last bound is the default timeout. An upgrade passes the cells on by their places,
# so keep their number, and never lower a bound.
BOUNDS: Final[tuple[float, ...]] = (
    *(0.0005, 0.0007, 0.001, 0.0015, 0.0025, 0.0035, 0.005, 0.007),
    *(0.01, 0.015, 0.025, 0.035, 0.05, 0.07, 0.1, 0.15, 0.25, 0.35, 0.5, 0.7),
    *(1.0, 1.5, 2.5, 3.5, 5.0, 7.0, 10.0, 15.0, 25.0, 40.0, 60.0),
)
# The bounds that /metrics shows. Each bound adds a time series for every backend. Never remove a bound, because queries
# of users may need it.
SHOWN_BOUNDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 60.0)

CODES = ("none", "1xx", "2xx", "3xx", "4xx", "5xx")  # the values of the label `code`

ERROR_RESPONSE: Final = "error_response"
"""In the metric REQUEST_ERRORS, this is the reason for a backend's 5xx response.

All other reasons are from `errors.OUTCOMES`.
"""

# The causes in UNSERVED_REQUESTS.
ERROR: Final = "error"
GAVE_UP: Final = "gave_up"


class Kind(StrEnum):
    """The type of a family. It determines the layout of the values, and their text for Prometheus."""

    COUNTER = "counter"
    GAUGE = "gauge"
    CODES = "codes"  # a counter with the label `code`
    HISTOGRAM = "histogram"


class Family(msgspec.Struct, frozen=True):
    """One metric family. Families of the kind CODES also have the label `code`, which is not in `labels`."""

    name: str
    kind: Kind
    help: str
    labels: tuple[str, ...] = ()


FAMILIES: dict[str, Family] = {}


def _family(name: str, kind: Kind, help_text: str, *labels: str) -> str:
    FAMILIES[name] = Family(name, kind, help_text, labels)
    return name


REQUESTS = _family(
    "balancer_requests_total",
    Kind.CODES,
    "Requests by class of the status; none = the client got no status. A stream counts when it begins.",
    "listener",
    "route",
    "pool",
)
RESPONSES = _family(
    "balancer_responses_total",
    Kind.COUNTER,
    "HTTP responses by their exact status, such as 401 or 429. Unregistered statuses count together, as other_4xx and "
    "the like. A series begins with its first response.",
    "route",
    "status",
)
HTTP2_REQUESTS = _family(
    "balancer_http2_requests_total", Kind.COUNTER, "Requests that clients sent over HTTP/2.", "listener"
)
STREAMS_FULL = _family(
    "balancer_http2_streams_full_seconds_total",
    Kind.COUNTER,
    "Whole seconds in which a client could begin no request, because its connection was at `http2.max_streams`.",
    "listener",
)
HTTP3_REQUESTS = _family(
    "balancer_http3_requests_total", Kind.COUNTER, "Requests that clients sent over HTTP/3.", "listener"
)
HTTP3_STREAMS_FULL = _family(
    "balancer_http3_streams_full_seconds_total",
    Kind.COUNTER,
    "Whole seconds in which a client could begin no request, because its connection was at `http3.max_streams`.",
    "listener",
)
HTTP3_HANDSHAKES = _family(
    "balancer_http3_handshakes_total",
    Kind.COUNTER,
    "QUIC handshakes: completed, failed or timed_out. While many are open: retry = the client must first prove its "
    "address, dropped = its packet got no answer.",
    "listener",
    "result",
)
GRPC_CALLS = _family(
    "balancer_grpc_calls_total",
    Kind.COUNTER,
    "Calls of gRPC that have ended, by their status, such as OK or UNAVAILABLE.",
    "route",
    "pool",
    "grpc_code",
)
UDP_SESSIONS = _family(
    "balancer_udp_sessions", Kind.GAUGE, "Open UDP sessions, and queries that wait for their answer.", "listener"
)
UDP_DATAGRAMS = _family(
    "balancer_udp_datagrams_total",
    Kind.COUNTER,
    "Datagrams by direction: in = from clients to the backend, out = from the backend to clients.",
    "pool",
    "backend",
    "direction",
)
UDP_UNANSWERED = _family(
    "balancer_udp_unanswered_sessions",
    Kind.GAUGE,
    "UDP sessions that a backend has left without an answer for 1 s since its last datagram. Each worker counts alone.",
    "pool",
    "backend",
)
UDP_DROPPED = _family(
    "balancer_udp_dropped_total",
    Kind.COUNTER,
    "Datagrams of clients or backends that were dropped, also by the kernel.",
    "listener",
    "reason",
)
REQUEST_DURATION = _family(
    "balancer_request_duration_seconds",
    Kind.HISTOGRAM,
    "Time from the end of the request head to the end of the response. For a stream or a tunnel: to its head.",
    "route",
)
TERMINATIONS = _family(
    "balancer_terminations_total",
    Kind.COUNTER,
    "Exchanges and connections that ended early, by the side that ended them, the phase and the reason.",
    "listener",
    "ended_by",
    "phase",
    "reason",
)
FAILED_REQUESTS = _family(
    "balancer_failed_requests_total",
    Kind.COUNTER,
    "Requests and TCP connections that got a 5xx status, or that a backend or the balancer broke off. These are the "
    "errors that `status` and the dashboard show. `balancer maintenance` does not count.",
    "listener",
    "route",
    "pool",
)
REQUEST_ERRORS = _family(
    "balancer_request_errors_total",
    Kind.COUNTER,
    "Requests that failed because of a backend or the balancer, by reason; error_response = the backend answered 5xx.",
    "route",
    "pool",
    "reason",
)
UNSERVED_REQUESTS = _family(
    "balancer_unserved_requests_total",
    Kind.COUNTER,
    "Requests that were not served: error = because of a backend or the balancer, gave_up = the client left after "
    "waiting 0.5 s for the response, or 3 s for the rest of a page. Streams do not count as given up, nor do known "
    "long polls while the pool answers other requests.",
    "route",
    "pool",
    "cause",
)
BACKEND_REQUESTS = _family(
    "balancer_backend_requests_total",
    Kind.CODES,
    "Attempts by class of the backend's status; none = the backend sent no response head.",
    "pool",
    "backend",
)
BACKEND_RETRIES = _family(
    "balancer_backend_retries_total",
    Kind.CODES,
    "The part of balancer_backend_requests_total that was not the first attempt of a request: retries and hedges.",
    "pool",
    "backend",
)
FAILED_ATTEMPTS = _family(
    "balancer_backend_failed_attempts_total",
    Kind.COUNTER,
    "Attempts that the backend answered with 5xx or broke off, also if a retry hid this from the client.",
    "pool",
    "backend",
)
BACKEND_DURATION = _family(
    "balancer_backend_duration_seconds",
    Kind.HISTOGRAM,
    "Duration of attempts. For a stream or a tunnel: the time until its head.",
    "pool",
    "backend",
)
BACKEND_BYTES = _family(
    "balancer_backend_bytes_total",
    Kind.COUNTER,
    "Bytes of the requests to a backend (in) and of its responses (out), including heads and tunnels, without TLS.",
    "pool",
    "backend",
    "direction",
)
RETRIES = _family(
    "balancer_retries_total",
    Kind.COUNTER,
    "Attempts after the first one of a request, by the reason for the retry.",
    "pool",
    "reason",
)
HEDGES = _family(
    "balancer_hedges_total",
    Kind.COUNTER,
    "Late requests in pools with `hedge`, by the result of their copy: won, lost or failed. With no_backend and "
    "no_budget, no copy was sent.",
    "pool",
    "result",
)
MIRRORED = _family(
    "balancer_mirrored_total",
    Kind.COUNTER,
    "Requests that were chosen for a `mirror`, by the result of their copy: answered, error (a status from 500) or "
    "failed (no complete response). With busy, too_large and incomplete, no copy was sent.",
    "route",
    "pool",
    "result",
)
QUEUED = _family(
    "balancer_queued_total",
    Kind.COUNTER,
    "Times that a request waited in the queue, because of `max_connections` or the limit of an overloaded pool.",
    "pool",
)
QUEUE_LENGTH = _family(
    "balancer_queue_length", Kind.GAUGE, "Requests that wait in the queue of a pool, over all workers.", "pool"
)
QUEUE_WAIT = _family(
    "balancer_queue_wait_seconds",
    Kind.HISTOGRAM,
    "Time in the queue of a pool, whether or not the request got a backend. Requests that did not wait are left out.",
    "pool",
)
CONCURRENCY_LIMIT = _family(
    "balancer_concurrency_limit",
    Kind.GAUGE,
    "Requests that may wait for a response at once while an overloaded pool limits them, else 0. The series "
    "begins with the pool's first overload.",
    "pool",
)
MISSING_BACKENDS = _family(
    "balancer_missing_backends",
    Kind.GAUGE,
    "Further backends that an overloaded pool would need for its present load. 0 without an overload, until the "
    "limit has proven to help, and if only one client is limited.",
    "pool",
)
LIMITED_SECONDS = _family(
    "balancer_concurrency_limited_seconds_total",
    Kind.COUNTER,
    "Time in which an overloaded pool has limited its requests.",
    "pool",
)
DEPLOYMENT_REQUESTS = _family(
    "balancer_deployment_requests_total",
    Kind.COUNTER,
    "Requests during deployments, at the old or new version: served, failed, rejected (4xx but 429, and 404 for GET "
    "or HEAD), and missing_page or missing_file (404 for what the other version serves).",
    "pool",
    "route",
    "version",
    "result",
)
SESSION_REQUESTS = _family(
    "balancer_session_requests_total",
    Kind.COUNTER,
    "Responses to clients with a session: kept = from the backend of the session, moved = from another one.",
    "pool",
    "backend",
    "result",
)
UPSTREAM_CONNECTIONS = _family(
    "balancer_upstream_connections",
    Kind.GAUGE,
    "Open connections to backends, by state: active or idle.",
    "pool",
    "backend",
    "state",
)
UPSTREAM_CONNECTS = _family(
    "balancer_upstream_connects_total",
    Kind.COUNTER,
    "Attempts to open a connection to a backend, by result: ok, failed or timeout.",
    "pool",
    "backend",
    "result",
)
BUFFER_SPACE_USED = _family(
    "balancer_buffer_space_used_bytes", Kind.GAUGE, "Bytes of temporary files that count for `buffer_space`."
)
BUFFERED_BYTES = _family(
    "balancer_buffered_response_bytes_total",
    Kind.COUNTER,
    "Bytes of responses that went to temporary files, because their clients were slow.",
    "pool",
)
BUFFER_LIMITS = _family(
    "balancer_buffer_limits_reached_total",
    Kind.COUNTER,
    "Bodies whose buffering has reached a limit: buffer_responses, buffer_space, count (of responses, or of uploads "
    "without a client, in a worker) or disk (full or not writable).",
    "pool",
    "limit",
)
STALE_CONNECTIONS = _family(
    "balancer_stale_connections_total",
    Kind.COUNTER,
    "Idle connections that the backend had closed when they were to be reused.",
    "pool",
)
BACKEND_RESTS = _family(
    "balancer_backend_rests_total",
    Kind.COUNTER,
    "Times that a backend got no requests for a while, because it had answered 429 or 503 with Retry-After.",
    "pool",
    "backend",
)
BACKEND_SILENCES = _family(
    "balancer_backend_silences_total",
    Kind.COUNTER,
    "Times that a worker stopped sending requests to a backend because it did not answer.",
    "pool",
    "backend",
)
CANCELLED_POLLS = _family(
    "balancer_cancelled_long_polls_total",
    Kind.COUNTER,
    "Attempts whose client left before the response, at pages that are known as long polls or streams.",
    "pool",
)
DOWNSTREAM_CONNECTIONS = _family("balancer_downstream_connections", Kind.GAUGE, "Open client connections.", "listener")
BYTES = _family(
    "balancer_bytes_total",
    Kind.COUNTER,
    "Bytes received from clients (in) and sent to clients (out), including heads, without TLS.",
    "listener",
    "direction",
)
LIMIT_REJECTIONS = _family(
    "balancer_limit_rejections_total", Kind.COUNTER, "Requests and connections that a limit refused.", "limit"
)
IDLE_CLOSED = _family(
    "balancer_idle_connections_closed_total",
    Kind.COUNTER,
    "Idle client connections that were closed to make room for new clients, by the limit that was reached.",
    "limit",
)
RATE_LIMITED = _family(
    "balancer_rate_limited_total",
    Kind.COUNTER,
    "Requests and connections that a rate limit checked, by result: passed, delayed, refused, or observed (over the "
    "limit, but served).",
    "rate_limit",
    "result",
)
CACHE_REQUESTS = _family(
    "balancer_cache_requests_total",
    Kind.COUNTER,
    "Requests of routes with `cache`, by result: hit, collapsed (waited for the response to another request), stale, "
    "revalidated (a backend confirmed the stored response), miss or bypass.",
    "route",
    "result",
)
CACHE_ENTRIES = _family("balancer_cache_entries", Kind.GAUGE, "Responses in the cache.")
CACHE_BYTES = _family(
    "balancer_cache_used_bytes", Kind.GAUGE, "Memory of the cache, with its index and the responses that are arriving."
)
CACHE_SIZE = _family("balancer_cache_size_bytes", Kind.GAUGE, "Limit for the memory of the cache (`cache.size`).")
CACHE_EVICTIONS = _family(
    "balancer_cache_evictions_total", Kind.COUNTER, "Responses that were removed from the cache to make room."
)
ACCESS_LOG_DROPPED = _family(
    "balancer_access_log_dropped_total",
    Kind.COUNTER,
    "Lines of the access log that were dropped because they could not be written in time.",
)
ACCESS_LOG_LOST = _family(
    "balancer_access_log_lost_lines_total",
    Kind.COUNTER,
    "The same lines by file and reason: queue_full, or the name of a system error, such as ENOSPC (disk full).",
    "path",
    "reason",
)
EVENT_LOG_LOST = _family(
    "balancer_event_log_lost_lines_total",
    Kind.COUNTER,
    "Events and other lines for standard error that were lost, by reason: queue_full, or the name of a system error.",
    "reason",
)

# The supervisor sets the following metrics itself.
BACKEND_IN_FLIGHT = _family(
    "balancer_backend_in_flight",
    Kind.GAUGE,
    "Exchanges and tunnels in flight at a backend, over all workers.",
    "pool",
    "backend",
)
PROBLEMS = _family(
    "balancer_problems",
    Kind.GAUGE,
    "Problems that `balancer status` lists, one for each cause. A series exists only while its problem lasts.",
    *("kind", "subject", "listener", "route", "pool", "backend"),
)
PROBLEM_EFFECTS = _family(
    "balancer_problem_effects",
    Kind.GAUGE,
    "Problems that are not listed, because a problem of the kind `cause` explains them.",
    *("kind", "cause", "listener", "route", "pool", "backend"),
)
BACKEND_WEIGHT = _family(
    "balancer_backend_weight", Kind.GAUGE, "Weight of a backend in use; 0 = no new requests.", "pool", "backend"
)
BACKEND_UP = _family(
    "balancer_backend_up",
    Kind.GAUGE,
    "1 if a backend is not ejected and its health checks pass or are off, else 0.",
    "pool",
    "backend",
)
BACKEND_EJECTIONS = _family(
    "balancer_backend_ejections_total",
    Kind.COUNTER,
    "Ejections of a backend because it failed requests.",
    "pool",
    "backend",
)
EJECTIONS_DETECTED = _family(
    "balancer_ejections_detected_total",
    Kind.COUNTER,
    "Ejections, including those that `mode: observe` or `max_ejected` prevented.",
    "pool",
    "backend",
)
HEALTH_CHECKS = _family(
    "balancer_health_checks_total",
    Kind.COUNTER,
    "Health checks by result: passed or failed.",
    "pool",
    "backend",
    "result",
)
PANIC = _family(
    "balancer_panic",
    Kind.GAUGE,
    "1 if a pool uses backends that fail their health checks, because too few others are usable, else 0.",
    "pool",
)
POOL_IN_USE = _family(
    "balancer_pool_in_use",
    Kind.GAUGE,
    "1 if a route, listener or login uses a pool, else 0. Use only as a mirror or fallback, or by a route in "
    "maintenance, does not count.",
    "pool",
)
POOL_HAS_ROLE = _family(
    "balancer_pool_has_role",
    Kind.GAUGE,
    "1 if the health check of a pool selects a role, so that backends without this role are not up, else 0.",
    "pool",
)
CLUSTER_IS_LEADER = _family(
    "balancer_cluster_is_leader", Kind.GAUGE, "1 if the member of this balancer leads the cluster, else 0."
)
CLUSTER_TOLERANCE = _family(
    "balancer_cluster_failure_tolerance",
    Kind.GAUGE,
    "Machines of the embedded cluster that may fail before writes stop, as in `balancer cluster status`. It is missing "
    "while it is not known.",
)
FLOATING_HELD = _family(
    "balancer_floating_address_held",
    Kind.GAUGE,
    "1 if this balancer holds the floating address, else 0. With several addresses, the label has the first.",
    "address",
)
FLOATING_SUCCESSORS = _family(
    "balancer_floating_address_successors",
    Kind.GAUGE,
    "Balancers that are ready to take the floating address, as far as this one hears them.",
    "address",
)
CLUSTER_TERM = _family(
    "balancer_cluster_term",
    Kind.GAUGE,
    "Term of the member. It grows with every election. With Paxos, it can grow by more than 1.",
)
CLUSTER_COMMIT_INDEX = _family(
    "balancer_cluster_commit_index", Kind.GAUGE, "Index of the last log entry that the member knows to be committed."
)
CLUSTER_APPLIED_INDEX = _family(
    "balancer_cluster_applied_index", Kind.GAUGE, "Index of the last log entry that the member has applied."
)
CLUSTER_PROPOSALS = _family(
    "balancer_cluster_proposals_total", Kind.COUNTER, "Commands that this member received, by result.", "result"
)
CLUSTER_FSYNC = _family(
    "balancer_cluster_fsync_seconds",
    Kind.GAUGE,
    "99th percentile of the time for the last 512 writes to the member's log.",
)
CLUSTER_DISK_WAIT = _family(
    "balancer_cluster_disk_wait_seconds",
    Kind.GAUGE,
    "Time for which the member has waited for the present write or sync of its disk. It grows while the disk hangs.",
)
CLUSTER_SUSPECT = _family(
    "balancer_cluster_data_suspect",
    Kind.GAUGE,
    "1 if the data of the member cannot be trusted. The member is then not started.",
)
CLUSTER_REMOVED = _family(
    "balancer_cluster_member_removed",
    Kind.GAUGE,
    "1 if the cluster removed this member. The member is then not started.",
)
CLUSTER_DUTY = _family(
    "balancer_cluster_duty", Kind.GAUGE, "1 if this balancer does the task for all balancers, else 0.", "duty"
)
REGISTERED_BACKENDS = _family(
    "balancer_registered_backends",
    Kind.GAUGE,
    "Registered backends by state: in_use, left_out (no room) or wrong (invalid value).",
    "pool",
    "state",
)
WORKER_UP = _family("balancer_worker_up", Kind.GAUGE, "1 if a worker is ready, else 0.", "worker")
WORKER_CPU = _family(
    "balancer_worker_cpu_seconds_total",
    Kind.COUNTER,
    "User and system CPU time of a worker and those that it has replaced, in seconds.",
    "worker",
)
WORKER_RESIDENT = _family(
    "balancer_worker_resident_memory_bytes",
    Kind.GAUGE,
    "Resident memory of a worker. Shared pages, such as those of the cache, count in each worker.",
    "worker",
)
MEMBER_CPU = _family(
    "balancer_member_cpu_seconds_total", Kind.COUNTER, "User and system CPU time of the cluster's member, in seconds."
)
MEMBER_RESIDENT = _family(
    "balancer_member_resident_memory_bytes", Kind.GAUGE, "Resident memory of the cluster's member."
)
TASK_FAILURES = _family(
    "balancer_task_failures_total",
    Kind.COUNTER,
    "Internal errors that interrupted a task or a report of the daemon.",
    "task",
)
WORKER_RESTARTS = _family(
    "balancer_worker_restarts_total",
    Kind.COUNTER,
    "Workers that were started because another one had ended unexpectedly.",
)
LOOP_LAG = _family(
    "balancer_loop_lag_seconds",
    Kind.GAUGE,
    "Longest delay of a timer in the event loop of a worker since the last report.",
    "worker",
)
CERTIFICATE_END = _family(
    "balancer_certificate_expiry_timestamp_seconds",
    Kind.GAUGE,
    "Time at which the first certificate of a file expires, in seconds since 1970 UTC.",
    "file",
    "purpose",
)
CERTIFICATE_ORDER_FAILURES = _family(
    "balancer_certificate_order_failures",
    Kind.GAUGE,
    "Orders of an automatic certificate that have failed since the last success.",
    "file",
)
CERTIFICATE_ORDER_TIME = _family(
    "balancer_certificate_order_timestamp_seconds",
    Kind.GAUGE,
    "Time at which an automatic certificate is ordered or renewed next, in seconds since 1970 UTC.",
    "file",
)
CONFIG_GENERATION = _family(
    "balancer_config_generation", Kind.GAUGE, "Number of the configuration in use. Every reload increases it."
)
CONFIG_INFO = _family(
    "balancer_config_info",
    Kind.GAUGE,
    "Always 1. The label is equal at balancers that use the same routes and pools.",
    "fingerprint",
)
CONFIG_RELOADS = _family(
    "balancer_config_reloads_total",
    Kind.COUNTER,
    "Reloads by result: ok or refused.",
    "result",
)
CONFIG_LAST_RELOAD_SUCCESS = _family(
    "balancer_config_last_reload_success",
    Kind.GAUGE,
    "1 if the last configuration that was read is in use, 0 if it was refused.",
)
SHARED_CONFIG_VERSION = _family(
    "balancer_shared_config_version",
    Kind.GAUGE,
    "The version of each included shared configuration that is in use, or 0 if there is none.",
    "name",
)
BUILD_INFO = _family(
    "balancer_build_info",
    Kind.GAUGE,
    "Always 1. The labels show the versions of the balancer and of Python.",
    "version",
    "python",
)

# Metrics of the supervisor process. They have the standard names from the client libraries of Prometheus.
PROCESS_START_TIME = _family(
    "process_start_time_seconds", Kind.GAUGE, "Start time of the supervisor, in seconds since 1970 UTC."
)
PROCESS_CPU = _family(
    "process_cpu_seconds_total", Kind.COUNTER, "User and system CPU time of the supervisor, in seconds."
)
PROCESS_RESIDENT = _family("process_resident_memory_bytes", Kind.GAUGE, "Resident memory of the supervisor.")
PROCESS_VIRTUAL = _family("process_virtual_memory_bytes", Kind.GAUGE, "Virtual memory of the supervisor.")
PROCESS_OPEN_FDS = _family("process_open_fds", Kind.GAUGE, "Open file descriptors of the supervisor.")
PROCESS_MAX_FDS = _family("process_max_fds", Kind.GAUGE, "Limit of open file descriptors of the supervisor.")
