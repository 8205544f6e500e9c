"""Every way in which a request, an attempt or a connection can end, and the base class of our exceptions.

Invariant: each of these endings is one row of OUTCOMES. The row says which status the client gets, whether another
attempt may follow, whether the backend is to blame, what the log reports, and what `status`, `why` and the manual say
about it. Bad input from a network or a file always raises one of the exceptions below, never an AssertionError.
"""

from enum import StrEnum

import msgspec


class Source(StrEnum):
    """The side that ended the exchange: `ended_by` in the access log."""

    NONE = "-"
    DOWNSTREAM = "downstream"
    UPSTREAM = "upstream"
    INTERNAL = "internal"


class Phase(StrEnum):
    """The phase in which the exchange ended: `phase` in the access log."""

    DONE = "done"
    CONNECTION = "connection"
    REQUEST_HEAD = "request_head"
    ROUTE = "route"
    LOGIN = "login"
    PICK = "pick"
    CONNECT = "connect"
    REQUEST_BODY = "request_body"
    RESPONSE_HEAD = "response_head"
    RESPONSE_BODY = "response_body"
    TUNNEL = "tunnel"


class Retryable(StrEnum):
    """Whether another attempt may follow (RFC 9110 section 9.2.2)."""

    NEVER = "never"
    ALWAYS = "always"  # nothing of the request was sent
    IDEMPOTENT = "idempotent"  # the backend may have processed the request
    SAFE = "safe"  # the backend may still process it, and so overwrite a later write


class Outcome(msgspec.Struct, frozen=True):
    """A row of OUTCOMES. The client gets `status` if it has no response yet. With 0, it gets no response."""

    reason: str
    source: Source
    phase: Phase
    status: int
    retryable: Retryable = Retryable.NEVER
    counts_against_backend: bool = False
    proxy_status: str = ""  # the error type of RFC 9209
    cause: str = ""  # a clause that can follow "because"
    remedy: str = ""  # whole sentences; "" if there is nothing to do

    @property
    def meaning(self) -> str:
        return f"{self.cause[:1].upper()}{self.cause[1:]}."


OUTCOMES: dict[str, Outcome] = {}


def _row(
    reason: str,
    source: Source,
    phase: Phase,
    status: int,
    retryable: Retryable = Retryable.NEVER,
    *,
    cause: str,
    remedy: str = "",
    counts: bool = False,
    proxy_status: str = "",
) -> Outcome:
    outcome = Outcome(reason, source, phase, status, retryable, counts, proxy_status, cause, remedy)
    OUTCOMES[reason] = outcome
    return outcome


_D, _U, _I = Source.DOWNSTREAM, Source.UPSTREAM, Source.INTERNAL

# Remedies that several rows share.
_BUG = "This is a fault of the balancer. Please report it, with the event `request.failed` from its log."
_CLAIM = "`balancer why` names the claim that failed, with the expected value."
_CLIENT_CA = "Give the clients valid certificates, or correct `client_ca` of the listener."
_FULL = "Add backends. If the backends have `max_connections` and can do more, raise it."
_IMPATIENT = "Often the timeout of the client is shorter than the time that the application needs."
_LATE = (
    "Look for what the application waits for, such as a database. If it needs this time, raise `timeouts` of the pool."
)
_LOGIN = "Start or repair the login service that `forward_auth` names. Until then, no request may pass."
_MISUSE = "Correct the client, or block it with `deny`."
_PROVIDER = "`balancer status` has the cause and its remedy."
_PROXY = "Let all senders in `proxy_protocol` of the listener send the PROXY header, or remove them from this key."
_RATE = "The event `request.over_rate_limit` names the limit. Raise it if the client is wanted."
_ROLE = (
    "Check why another server got the role, or returned in a pool with `close_on_failback`. New connections go there."
)
_ROUTES = "Add or correct a route. `balancer explain METHOD URL` shows why no route matches."
_TLS_SETTINGS = "Check `tls` of the listener: `min_version`, the ciphers and the type of the certificate's key."

# fmt: off
COMPLETED = _row(
    "ok", Source.NONE, Phase.DONE, 0,
    cause="the response is passed on completely",
    remedy="If its status is an error, it is the answer of the application: look into its log.",
)

# Ended by the client.
BAD_REQUEST = _row(
    "bad_request", _D, Phase.REQUEST_HEAD, 400,
    cause="the request is not valid HTTP, or programs could read it in different ways",
    remedy="Correct the client, or block it with `deny`. The event `request.refused` has the details.",
)
BAD_BODY = _row(
    "bad_body", _D, Phase.REQUEST_BODY, 400,
    cause="the body of the request is not valid",
    remedy="Correct the client. The event `request.refused` has the details.",
)
BAD_GRPC_WEB = _row(
    "bad_grpc_web", _D, Phase.REQUEST_BODY, 400,
    cause="the body of a request with the content type `application/grpc-web-text` is not valid base64",
    remedy="Correct the client. A binary body needs the content type `application/grpc-web`.",
)
METHOD_REFUSED = _row(
    "method_refused", _D, Phase.REQUEST_HEAD, 405,
    cause="the balancer does not forward CONNECT and TRACE",
)
HEAD_TIMEOUT = _row(
    "head_timeout", _D, Phase.REQUEST_HEAD, 408,
    cause="the client does not send the head of its request within `timeouts.head`",
    remedy="Raise `timeouts.head` of the listener for slow clients. Set `limits.max_connections_per_client` against "
    "attacks.",
)
BODY_TIMEOUT = _row(
    "body_timeout", _D, Phase.REQUEST_BODY, 408,
    cause="the client sends its body too slowly",
    remedy="Raise `timeouts.body_idle` of the listener.",
)
BODY_TOO_LARGE = _row(
    "body_too_large", _D, Phase.REQUEST_BODY, 413,
    cause="the body of the request exceeds `max_body`",
    remedy="Raise `max_body`, or `python.body` if the route has it.",
)
URI_TOO_LONG = _row(
    "uri_too_long", _D, Phase.REQUEST_HEAD, 414,
    cause="the URL is too long",
    remedy="Raise `limits.uri_bytes` of the listener if these clients are wanted.",
)
EXPECTATION_FAILED = _row(
    "expectation_failed", _D, Phase.REQUEST_HEAD, 417,
    cause="the request has an Expect field other than `100-continue`",
    remedy="Correct the client.",
)
HEAD_TOO_LARGE = _row(
    "head_too_large", _D, Phase.REQUEST_HEAD, 431,
    cause="the head of the request is too large",
    remedy="Raise `limits.head_bytes` or `limits.header_count` of the listener if these clients are wanted.",
)
BACKEND_HEAD_LIMIT = _row(
    "backend_head_limit", _D, Phase.REQUEST_HEAD, 431,
    cause="the head of the request is larger than the backend's limit for HTTP/2",
    remedy="Let the clients send smaller cookies or metadata, or raise the limit of the backend.",
)
MISDIRECTED = _row(
    "misdirected", _D, Phase.REQUEST_HEAD, 421,
    cause="a browser uses an HTTP/2 connection for a name in `tls.passthrough` of the listener",
    remedy="The browser repeats the request on a new connection, so users notice nothing.",
)
METHOD_UNKNOWN = _row(
    "method_unknown", _D, Phase.REQUEST_HEAD, 501,
    cause="the method is not in capitals, or it is unknown and would pass a guard for GET or POST",
    remedy="Add it to `limits.extra_methods` of the listener, and to the `methods` of each guard that must apply.",
)
CODING_UNKNOWN = _row(
    "coding_unknown", _D, Phase.REQUEST_HEAD, 501,
    cause="the request has a Transfer-Encoding other than chunked",
    remedy="Correct the client.",
)
VERSION_UNSUPPORTED = _row(
    "version_unsupported", _D, Phase.REQUEST_HEAD, 505,
    cause="the balancer does not support the version of HTTP",
    remedy="Correct the client.",
)
DESTINATION_ELSEWHERE = _row(  # RFC 4918 section 9.8.5 has this status
    "destination_elsewhere", _D, Phase.ROUTE, 502,
    cause="a WebDAV client copies or moves a file to a path that another route serves",
    remedy="Let one route serve both paths.",
)
CLIENT_CONNECTIONS = _row(
    "client_connections", _D, Phase.CONNECTION, 429,
    cause="a client has more connections than `limits.max_connections_per_client` allows",
    remedy="Raise the limit if the client is wanted, or block the client with `deny`.",
)
CLIENT_DENIED = _row(
    "client_denied", _D, Phase.ROUTE, 403,
    cause="`allow` or `deny` excludes the address of the client",
    remedy="Check these keys, and `trusted_proxies` behind a proxy. The access log has the checked address as "
    "`client`.",
)
CLIENT_BLOCKED = _row(
    "client_blocked", _D, Phase.ROUTE, 403,
    cause="an operator has blocked the address of the client",
    remedy="`balancer status` shows the block, and the command that ends it.",
)
MAINTENANCE = _row(
    "maintenance", _I, Phase.ROUTE, 503,
    cause="an operator has put the route into maintenance",
    remedy="`balancer status` shows its end, and the command that ends it sooner.",
)
LOGIN_REQUIRED = _row(
    "login_required", _D, Phase.LOGIN, 401,
    cause="the password is missing or wrong",
    remedy="Check the users in `basic_auth`. `balancer check` lists those who cannot log in.",
)
NO_REQUEST = _row(  # the client connected and sent nothing
    "no_request", _D, Phase.CONNECTION, 0,
    cause="the client connects, and sends nothing for `timeouts.head`",
    remedy="This is usual: browsers open connections that they may need later.",
)
CONNECTION_RATE = _row(
    "connection_rate", _D, Phase.CONNECTION, 429,
    cause="the client opens more connections than a rate limit allows",
    remedy=_RATE,
)
RATE_LIMITED = _row(
    "rate_limited", _D, Phase.ROUTE, 429,
    cause="the client exceeds a rate limit",
    remedy=_RATE,
)
AUTH_REFUSED = _row(  # another service refused the login
    "auth_refused", _D, Phase.LOGIN, 401,
    cause="the login service of `forward_auth` refuses the request",
    remedy="Look into the log of the login service.",
)
TOKEN_REQUIRED = _row(
    "token_required", _D, Phase.LOGIN, 401,
    cause="the request has no token for `jwt`, or no valid session for `oidc`",
    remedy="Programs send `Authorization: Bearer TOKEN`. In a browser, loading a page begins a login.",
)
TOKEN_INVALID = _row(
    "token_invalid", _D, Phase.LOGIN, 401,
    cause="the token is not valid",
    remedy=_CLAIM,
)
USER_DENIED = _row(
    "user_denied", _D, Phase.LOGIN, 403,
    cause="the rules of `jwt` or `oidc` exclude this user",
    remedy=_CLAIM,
)
CALLBACK_INVALID = _row(
    "callback_invalid", _D, Phase.LOGIN, 400,
    cause="a browser returns from the provider with an error or a wrong code, too late, or without its cookie",
    remedy="The page and `balancer why` have the cause.",
)
TLS_NOT_SPOKEN = _row(
    "tls_not_spoken", _D, Phase.CONNECTION, 400,
    cause="the client does not speak TLS",
    remedy="Let the clients use https://, or send them to a listener without TLS.",
)
TLS_NO_SHARED_VERSION = _row(
    "tls_no_shared_version", _D, Phase.CONNECTION, 0,
    cause="the client speaks only older versions of TLS",
    remedy=_TLS_SETTINGS,
)
TLS_NO_SHARED_CIPHER = _row(
    "tls_no_shared_cipher", _D, Phase.CONNECTION, 0,
    cause="the client has no cipher that fits",
    remedy=_TLS_SETTINGS,
)
TLS_CERTIFICATE_MISSING = _row(
    "tls_certificate_missing", _D, Phase.CONNECTION, 0,
    cause="the client sends no certificate",
    remedy=_CLIENT_CA,
)
TLS_CERTIFICATE_REFUSED = _row(
    "tls_certificate_refused", _D, Phase.CONNECTION, 0,
    cause="the certificate of the client is not accepted",
    remedy=_CLIENT_CA,
)
TLS_REFUSED_BY_CLIENT = _row(
    "tls_refused_by_client", _D, Phase.CONNECTION, 0,
    cause="the client rejects the certificate",
    remedy="Give the listener a valid certificate for the requested name, with its whole chain.",
)
TLS_HANDSHAKE_BROKEN = _row(
    "tls_handshake_broken", _D, Phase.CONNECTION, 0,
    cause="the client sends invalid TLS",
    remedy=_TLS_SETTINGS,
)
TLS_HANDSHAKE_TIMEOUT = _row(
    "tls_handshake_timeout", _D, Phase.CONNECTION, 0,
    cause="the client does not finish the TLS handshake in time",
    remedy="Check the network, and the load of the balancer.",
)
TLS_CLIENT_GONE = _row(
    "tls_client_gone", _D, Phase.CONNECTION, 0,
    cause="the client disconnects during the TLS handshake",
    remedy="This is usual for scanners, and for health checks that only connect.",
)
PROXY_HEADER_INVALID = _row(
    "proxy_header_invalid", _D, Phase.CONNECTION, 0,
    cause="the connection has no valid header of the PROXY protocol",
    remedy=_PROXY,
)
PROXY_HEADER_TIMEOUT = _row(
    "proxy_header_timeout", _D, Phase.CONNECTION, 0,
    cause="the header of the PROXY protocol does not arrive",
    remedy=_PROXY,
)
CLIENT_GONE = _row(
    "client_gone", _D, Phase.RESPONSE_HEAD, 499,
    cause="the client disconnects before the response",
    remedy=_IMPATIENT,
)
CLIENT_GONE_IN_QUEUE = _row(
    "client_gone_in_queue", _D, Phase.PICK, 499,
    cause="the client disconnects while its request waits in the queue",
    remedy=_FULL,
)
CLIENT_GONE_IN_REQUEST = _row(
    "client_gone_in_request", _D, Phase.REQUEST_BODY, 499,
    cause="the client disconnects before it has sent its whole request",
)
CLIENT_GONE_IN_RESPONSE = _row(
    "client_gone_in_response", _D, Phase.RESPONSE_BODY, 499,
    cause="the client disconnects before it has the whole response",
)
DEADLINE_IN_RESPONSE = _row(
    "deadline_in_response", _D, Phase.RESPONSE_BODY, 0,
    cause="a call of gRPC reaches the deadline of its client during the response",
    remedy="This is usual for streams that clients renew from time to time.",
)
CLIENT_STALLED = _row(
    "client_stalled", _D, Phase.RESPONSE_BODY, 0,
    cause="the client takes no byte of the response for `timeouts.send`",
    remedy="Raise `timeouts.send` if clients pause for longer, as video players do.",
)
FRAME_FLOOD = _row(
    "frame_flood", _D, Phase.CONNECTION, 0,
    cause="the client sends too many useless frames of HTTP/2, so its connection is closed",
    remedy=_MISUSE,
)
RESET_FLOOD = _row(
    "reset_flood", _D, Phase.CONNECTION, 0,
    cause="the client cancels too many streams of HTTP/2, so its connection is closed",
    remedy=_MISUSE,
)
ERROR_FLOOD = _row(
    "error_flood", _D, Phase.CONNECTION, 0,
    cause="the client causes too many errors of HTTP/2, so its connection is closed",
    remedy=_MISUSE,
)
UNREAD_FLOOD = _row(
    "unread_flood", _D, Phase.RESPONSE_BODY, 0,
    cause="a client of gRPC pauses many streams for `timeouts.send`, while the worker has no room for them",
    remedy=_MISUSE,
)

# Ended by the balancer itself.
NO_ROUTE = _row(
    "no_route", _I, Phase.ROUTE, 404,
    cause="no route matches the request (404)",
    remedy=_ROUTES,
)
METHOD_NOT_ROUTED = _row(
    "method_not_routed", _I, Phase.ROUTE, 405,
    cause="only routes for other methods match the request (405)",
    remedy=_ROUTES,
)
CONNECTION_LOGIN = _row(  # NTLM logs in a whole connection, so it needs HTTP/1.1
    "connection_login", _I, Phase.LOGIN, 0,
    cause="NTLM needs HTTP/1.1, so the client is asked to repeat the request with it",
    remedy="Browsers do this by themselves. Let other clients use HTTP/1.1.",
)
LOGINS_BUSY = _row(
    "logins_busy", _I, Phase.LOGIN, 503,
    cause="too many passwords or tokens had to be checked at once",
    remedy="Look for a client that guesses them, and limit its rate.",
)
INTERNAL_ERROR = _row(
    "internal_error", _I, Phase.ROUTE, 500, proxy_status="proxy_internal_error",
    cause="the balancer had an internal error",
    remedy=_BUG,
)
LOOP = _row(
    "loop", _I, Phase.ROUTE, 508, proxy_status="proxy_loop_detected",
    cause="the request returns to this balancer",
    remedy="Correct the backend that leads back to the balancer.",
)
POOL_EMPTY = _row(
    "pool_empty", _I, Phase.PICK, 503, proxy_status="destination_unavailable",
    cause="all backends were drained, had the weight 0, had no address, or waited for the first check of their role",
    remedy="Keep at least one backend in use, or give the route a `fallback` pool.",
)
POOL_DOWN = _row(
    "pool_down", _I, Phase.PICK, 503, proxy_status="destination_unavailable",
    cause="no backend was usable",
    remedy="The events of the pool show why its backends were out. A `fallback` pool can answer in such times.",
)
QUEUE_TIMEOUT = _row(
    "queue_timeout", _I, Phase.PICK, 503, proxy_status="connection_limit_reached",
    cause="the pool was full or overloaded, and the request got no turn within `queue_timeout`",
    remedy=_FULL,
)
POOL_FULL = _row(
    "pool_full", _I, Phase.PICK, 503, proxy_status="connection_limit_reached",
    cause="the pool was full or overloaded, and the queue was full or off",
    remedy=_FULL,
)
POOL_RESTING = _row(
    "pool_resting", _I, Phase.PICK, 503, proxy_status="destination_unavailable",
    cause="all backends have asked for a rest (Retry-After)",
    remedy="Look why the backend refuses requests: raise its quota, set its `max_connections`, or add backends.",
)
NOT_CONNECTED = _row(  # we could not connect to the backend, because the balancer was late or its machine refused
    "not_connected", _I, Phase.CONNECT, 503, Retryable.ALWAYS, proxy_status="proxy_internal_error",
    cause="this machine cannot open connections to the backend",
    remedy="Check the free file descriptors, local ports and memory of this machine, its load, and whether its "
    "firewall or security policy forbids the connection.",
)
STREAM_REFUSED = _row(  # the backend states that it has not processed the request (RFC 9113 section 8.7)
    "stream_refused", _U, Phase.CONNECT, 502, Retryable.ALWAYS, proxy_status="destination_unavailable",
    cause="the backend refuses requests before it processes them",
    remedy="Check whether the backend is shutting down, or has reached its limit of requests.",
)
WRONG_PROTOCOL = _row(
    "wrong_protocol", _U, Phase.CONNECT, 502, Retryable.ALWAYS, counts=True, proxy_status="http_protocol_error",
    cause="the backend does not speak HTTP/2",
    remedy="Check the port, and whether the backend needs `tls`. For HTTP/1.1, remove `protocol` from the pool.",
)
UPLOAD_NOT_STORED = _row(
    "upload_not_stored", _I, Phase.REQUEST_BODY, 503, proxy_status="proxy_internal_error",
    cause="uploads of unknown length cannot be stored, and the backend needs their length",
    remedy="Give `TMPDIR` of the balancer a writable directory with room, or raise `buffer_space`.",
)
CONNECTIONS = _row(
    "connections", _I, Phase.CONNECTION, 503,
    cause="the limit of client connections or of file descriptors is reached, and no connection is idle",
    remedy="Raise `max_connections` of the daemon or the listener, or the limit of open files.",
)
EXCHANGE_TIMEOUT = _row(
    "exchange_timeout", _I, Phase.RESPONSE_HEAD, 504, proxy_status="http_response_timeout",
    cause="the backend does not answer within the `timeout` of the route, which includes all waits and attempts",
    remedy="Look for what the application waits for, such as a database. If it needs this time, raise the `timeout`.",
)
DEADLINE_EXCEEDED = _row(
    "deadline_exceeded", _I, Phase.RESPONSE_HEAD, 504, proxy_status="http_response_timeout",
    cause="the backend does not answer a call of gRPC before the deadline of its client",
    remedy="Look for what the application waits for, such as a database. If it needs this time, raise the deadline.",
)
DRAINED = _row(
    "drained", _I, Phase.RESPONSE_BODY, 503,
    cause="the backend is drained with `--end-tunnels` or by a deployment, which also ends streams of events and gRPC",
    remedy="The client can open its stream again, and gets another backend.",
)
AUTH_UNAVAILABLE = _row(
    "auth_unavailable", _I, Phase.LOGIN, 503, proxy_status="destination_unavailable",
    cause="no backend of the login service is usable",
    remedy=_LOGIN,
)
PROVIDER_UNAVAILABLE = _row(
    "provider_unavailable", _I, Phase.LOGIN, 503, proxy_status="destination_unavailable",
    cause="the provider of `jwt` or `oidc` cannot be reached, or its keys are not known",
    remedy=_PROVIDER,
)
LOGIN_FAILED = _row(
    "login_failed", _I, Phase.LOGIN, 502, proxy_status="proxy_configuration_error",
    cause="the provider of `oidc` refuses to complete a login, or its answer cannot be used",
    remedy=_PROVIDER,
)
SHUTDOWN = _row(
    "shutdown", _I, Phase.RESPONSE_BODY, 503,
    cause="a worker stopped before the end of the request",
    remedy="Raise `shutdown_grace` or `tunnel_grace` if requests need more time.",
)
ENCODING_FAILED = _row(
    "encoding_failed", _I, Phase.RESPONSE_BODY, 0,
    cause="the balancer cannot compress the response",
    remedy="Check the free memory of this machine.",
)
CACHE_BODY_LOST = _row(
    "cache_body_lost", _I, Phase.RESPONSE_BODY, 0,
    cause="the cache lost the rest of a large response: its fetch failed, or the cache needed the room",
    remedy="If this is frequent, raise `cache.size`.",
)
BUFFER_LOST = _row(
    "buffer_lost", _I, Phase.RESPONSE_BODY, 0,
    cause="the balancer cannot read the temporary file with the rest of a response",
    remedy="Check the disk of the balancer.",
)
EVENT_STREAM_TIMEOUT = _row(
    "event_stream_timeout", _I, Phase.RESPONSE_BODY, 0,
    cause="an event stream reaches `tunnel_idle`, `timeouts.body_idle` or the `timeout` of its route",
    remedy="Browsers reconnect by themselves. To keep a quiet stream open, let the application send heartbeats.",
)
# Only for attempts: in a pool with `hedge`, the other attempt has answered first.
OVERTAKEN = _row(
    "overtaken", _I, Phase.RESPONSE_HEAD, 0,
    cause="the balancer cancelled this attempt, because another backend answered first (`hedge`)",
    remedy="This is no error.",
)

# Ended by the backend.
ATTEMPT_TIMEOUT = _row(
    "attempt_timeout", _U, Phase.RESPONSE_HEAD, 504, Retryable.SAFE, counts=True,
    proxy_status="http_response_timeout",
    cause="the backend does not answer in time, within `timeouts.attempt`",
    remedy=_LATE,
)
CONNECT_FAILED = _row(
    "connect_failed", _U, Phase.CONNECT, 502, Retryable.ALWAYS, counts=True, proxy_status="connection_refused",
    cause="the backend refuses connections or cannot be reached",
    remedy="Start the application at the backend. If it runs, check its address, its port and the firewall.",
)
CONNECT_TIMEOUT = _row(
    "connect_timeout", _U, Phase.CONNECT, 504, Retryable.ALWAYS, counts=True, proxy_status="connection_timeout",
    cause="the backend does not accept connections in time",
    remedy="Check that the machine of the backend runs, that no firewall drops packets, and that it is not overloaded.",
)
TLS_FAILED = _row(
    "tls_failed", _U, Phase.CONNECT, 502, Retryable.ALWAYS, counts=True, proxy_status="tls_protocol_error",
    cause="the TLS handshake with the backend fails",
    remedy="Check that the backend speaks TLS, and that its certificate is valid and fits `ca` and `server_name` in "
    "`tls` of the pool.",
)
TLS_NAME_REFUSED = _row(  # the client chose the name, so the backend is not to blame
    "tls_name_refused", _U, Phase.CONNECT, 502, Retryable.ALWAYS, proxy_status="tls_protocol_error",
    cause="the backend has no site or no valid TLS certificate for the requested host",
    remedy="Add the host to the backend's certificate, or set `server_name` in `tls` of the pool.",
)
TLS_REFUSED = _row(  # the backend may serve other clients well, so the pool's settings are to blame
    "tls_refused", _U, Phase.CONNECT, 502, Retryable.ALWAYS, proxy_status="tls_protocol_error",
    cause="the backend accepts none of the ciphers or versions of TLS that the balancer offers",
    remedy="For older ciphers, set `ciphers: DEFAULT` in `tls` of the pool; versions before TLS 1.2 are not supported. "
    "Some backends answer the same if they miss a client certificate (`cert`) or do not know the `server_name`.",
)
TLS_RENEGOTIATION = _row(
    "tls_renegotiation", _U, Phase.RESPONSE_HEAD, 502, Retryable.IDEMPOTENT, proxy_status="tls_protocol_error",
    cause="the backend ends the connection in a second TLS handshake, which the balancer refuses by default",
    remedy="Set `renegotiation: true` in `tls` of the pool. Backends usually renegotiate to get a client certificate "
    "(`cert`).",
)
STALE_CONNECTION = _row(
    "stale_connection", _U, Phase.RESPONSE_HEAD, 502, Retryable.IDEMPOTENT, proxy_status="connection_terminated",
    cause="the backend closes reused connections without an answer",
    remedy="Set `keepalive.idle` of the pool to less than the idle timeout of the backend. If it is less already, the "
    "application drops requests: look into its log for crashes.",
)
UPSTREAM_RESET = _row(
    "upstream_reset", _U, Phase.RESPONSE_HEAD, 502, Retryable.IDEMPOTENT, counts=True,
    proxy_status="connection_terminated",
    cause="the backend closes connections without an answer",
    remedy="Look into the log of the application for crashes, and for timeouts of its own. If no request works, check "
    "whether the backend expects TLS: the pool then needs `tls`. With TLS 1.2, it may need `tls.renegotiation`.",
)
GOAWAY_ERROR = _row(  # the request may be the cause, so no other backend gets it
    "goaway_error", _U, Phase.RESPONSE_HEAD, 502, counts=True, proxy_status="http_protocol_error",
    cause="the backend answers requests by ending their HTTP/2 connection with an error",
    remedy="Look into the log of the backend. Often a header field is above its limit, such as "
    "`large_client_header_buffers` of nginx.",
)
FIRST_BYTE_TIMEOUT = _row(
    "first_byte_timeout", _U, Phase.RESPONSE_HEAD, 504, Retryable.SAFE, counts=True,
    proxy_status="http_response_timeout",
    cause="the backend does not answer in time",
    remedy="Look for what the application waits for, such as a database. If it needs this time, raise "
    "`timeouts.first_byte` of the pool. If all backends are overloaded, add `adaptive_concurrency: true`.",
)
BACKEND_UNHEALTHY = _row(  # the health checks have already counted the failure
    "backend_unhealthy", _U, Phase.RESPONSE_HEAD, 504, Retryable.SAFE, proxy_status="http_response_timeout",
    cause="the backend does not answer, and its health checks fail",
    remedy=_LATE,
)
BAD_RESPONSE = _row(
    "bad_response", _U, Phase.RESPONSE_HEAD, 502, Retryable.IDEMPOTENT, counts=True, proxy_status="http_protocol_error",
    cause="the answers of the backend are not valid HTTP",
    remedy="Check the port of the backend, and whether the pool needs `tls` or `fastcgi`. If only some pages fail, "
    "correct their header fields.",
)
BAD_RESPONSE_FRAMING = _row(
    "bad_response_framing", _U, Phase.RESPONSE_HEAD, 502, Retryable.IDEMPOTENT, counts=True,
    proxy_status="http_protocol_error",
    cause="the backend sends Transfer-Encoding or Content-Length twice, together, or with an invalid value",
    remedy="Let the application leave both fields to its server. It may be copying them from another response.",
)
RESPONSE_HEAD_TOO_LARGE = _row(
    "response_head_too_large", _U, Phase.RESPONSE_HEAD, 502, counts=True,
    proxy_status="http_response_header_section_size",
    cause="the response heads of the backend are too large: they have more than 80 KiB",
    remedy="Let the application send fewer or smaller header fields.",
)
UPSTREAM_TRUNCATED = _row(
    "upstream_truncated", _U, Phase.RESPONSE_BODY, 0, counts=True,
    cause="the backend closes connections in the middle of its answers",
    remedy="Look into the log of the application for crashes, for timeouts of its own, and for a wrong Content-Length.",
)
TLS_TRUNCATED = _row(  # other clients accept such an end, so the pool's settings may be to blame
    "tls_truncated", _U, Phase.RESPONSE_BODY, 0,
    cause="the backend ends bodies of unknown length without the close_notify of TLS",
    remedy="If the backend always does so, set `require_close_notify: false` in `tls` of the pool. Otherwise look into "
    "the log of the application for crashes.",
)
BAD_RESPONSE_BODY = _row(
    "bad_response_body", _U, Phase.RESPONSE_BODY, 0, counts=True,
    cause="the backend sends bodies that are not valid HTTP",
    remedy="Correct the chunked encoding of the application, or of a proxy in front of it.",
)
BODY_IDLE_TIMEOUT = _row(
    "body_idle_timeout", _U, Phase.RESPONSE_BODY, 0, counts=True,
    cause="the backend stops in the middle of its answers for `timeouts.body_idle`",
    remedy=_LATE,
)
BACKEND_FROZEN = _row(
    "backend_frozen", _U, Phase.RESPONSE_BODY, 504, counts=True, proxy_status="http_response_timeout",
    cause="the backend no longer reacts on an HTTP/2 connection with open streams",
    remedy="Check whether its process is stopped or blocked, and whether a proxy before it loses connections.",
)

# The backend lost the role that its pool requires (`health_check.role`). This does not count as a failure.
ROLE_LOST_IN_CONNECT = _row(
    "role_lost_in_connect", _U, Phase.CONNECT, 502, Retryable.ALWAYS, proxy_status="connection_terminated",
    cause="the backend lost its role before it got the request",
    remedy=_ROLE,
)
ROLE_LOST = _row(
    "role_lost", _U, Phase.RESPONSE_HEAD, 502, Retryable.SAFE, proxy_status="connection_terminated",
    cause="the backend lost its role before it answered",
    remedy=_ROLE,
)
ROLE_LOST_IN_RESPONSE = _row(
    "role_lost_in_response", _U, Phase.RESPONSE_BODY, 0,
    cause="the backend lost its role in the middle of its response",
    remedy=_ROLE,
)
ROLE_LOST_IN_TUNNEL = _row(
    "role_lost_in_tunnel", _U, Phase.TUNNEL, 0,
    cause="the backend lost its role, so its connections were closed",
    remedy=_ROLE,
)

# Ended by the service that decides about logins (`forward_auth`).
AUTH_FAILED = _row(
    "auth_failed", _U, Phase.LOGIN, 502, proxy_status="destination_unavailable",
    cause="the login service cannot be reached or fails",
    remedy=_LOGIN,
)
AUTH_TIMEOUT = _row(
    "auth_timeout", _U, Phase.LOGIN, 504, proxy_status="http_response_timeout",
    cause="the login service does not answer in time",
    remedy=_LOGIN,
)

# Ended by the Python function of a route.
FUNCTION_REFUSED = _row(
    "function_refused", _D, Phase.ROUTE, 403,
    cause="the Python function of the route answers with an error status of its choice",
    remedy="Look into the function that `python` of the route names.",
)
FUNCTION_FAILED = _row(
    "function_failed", _I, Phase.ROUTE, 500, proxy_status="proxy_internal_error",
    cause="the Python function of the route is down, raises an exception, crashes or returns an invalid result",
    remedy="`balancer why` has the traceback. Correct the function, and reload.",
)
FUNCTION_TIMEOUT = _row(
    "function_timeout", _I, Phase.ROUTE, 504, proxy_status="proxy_internal_error",
    cause="the Python function of the route does not return in time",
    remedy="If the function computes, lower `python.concurrency`, because its calls share one core. If it waits, "
    "`function.failed` or `function.printed` in the log shows where; raise `python.timeout` if it needs this time.",
)
FUNCTION_BUSY = _row(
    "function_busy", _I, Phase.ROUTE, 503, proxy_status="proxy_internal_error",
    cause="too many requests or bodies wait for the Python function of the route",
    remedy="Make the function faster, or add a rate limit. If it mostly waits, raise `python.concurrency`.",
)

TUNNEL_CLOSED = _row(
    "tunnel_closed", Source.NONE, Phase.TUNNEL, 0,
    cause="the client or the backend closes the tunnel",
)
TUNNEL_IDLE = _row(
    "tunnel_idle", _I, Phase.TUNNEL, 0,
    cause="the tunnel has no traffic for `tunnel_idle` of the pool",
    remedy="Let the client send pings, or raise `tunnel_idle`.",
)
SESSION_EVICTED = _row(
    "session_evicted", _I, Phase.TUNNEL, 0,
    cause="a UDP session or query without an answer made room for a new one",
    remedy="If the clients are wanted, raise `udp.max_sessions` of the listener, or lower `udp.idle`.",
)
SESSION_OUTDATED = _row(
    "session_outdated", _I, Phase.TUNNEL, 0,
    cause="the backend of a UDP session was removed, or the listener no longer allows the session",
)
RESET_BY_CLIENT = _row(
    "reset_by_client", _D, Phase.TUNNEL, 0,
    cause="the client resets the connection",
)
RESET_BY_BACKEND = _row(
    "reset_by_backend", _U, Phase.TUNNEL, 0,
    cause="the backend resets the connection",
    remedy="Look into the log of the backend.",
)
# fmt: on


class BalancerError(Exception):
    """The base class of all our exceptions."""


class ProtocolError(BalancerError):
    """The other side violated HTTP or a limit. `outcome` is the row of the table, and `detail` is for the log."""

    def __init__(self, outcome: Outcome, detail: str = "") -> None:
        super().__init__(detail or outcome.reason)
        self.outcome = outcome
        self.detail = detail


class ConfigError(BalancerError):
    """The configuration cannot be used. `problems` lists everything that is wrong with it."""

    def __init__(self, problems: list[Problem]) -> None:
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = problems


class Problem(msgspec.Struct, frozen=True):
    """Something that is wrong with a configuration file. Lines and columns count from 1.

    A `tolerated` problem is an error that lies in a shared configuration. The daemon treats it as a warning if the
    cluster has stored that text already, because 0.9.0 accepted it.
    """

    file: str
    line: int
    column: int
    path: str
    message: str
    warning: bool = False
    tolerated: bool = False

    def __str__(self) -> str:
        kind = "warning: " if self.warning else ""
        return f"{self.file}:{self.line}:{self.column}: {self.path}: {kind}{self.message}"
