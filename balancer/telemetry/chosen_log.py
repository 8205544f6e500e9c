"""The access logs of listeners and routes that have settings of their own. These settings decide which requests are
skipped, and how the lines look.

A listener or a route has no `ChosenLog` if it uses the usual log, or if its log is off.
"""

from balancer.config import model
from balancer.config.model.access_log import Skipped
from balancer.config.model.access_log_fields import ALL
from balancer.config.model.effective_access_log import log_of
from balancer.errors import ProtocolError
from balancer.protocols.grpc import AS_HTTP
from balancer.routing.table import RoutingTable
from balancer.telemetry.access_line import escape
from balancer.telemetry.line_formats import compile_format
from balancer.telemetry.logged_request import HTTP2, HTTP3, LoggedRequest


class ChosenLog:
    """The access log for one route of a listener, or for the listener's requests without a route.

    `path` is the path of the log, or None for the log in `log.access`. `listener` and `route` are the names for the
    fields of a LoggedRequest.
    """

    __slots__ = ("_format", "_has_calls", "_http2_format", "_skip", "listener", "path", "route")

    def __init__(
        self,
        log: model.AccessLog,
        listener: str,
        route: str,
        captures: tuple[str, ...],
        *,
        cached: bool = False,
        tokens: tuple[str, ...] = (),
    ) -> None:
        """`log` has all settings that apply, including the settings that are inherited from the top-level section
        `log`. `captures` are the groups of the route's `path_regex`. `cached` means that the route has a cache.
        `tokens` are the values that lines must hide.
        """
        self.path = log.path
        self.listener = escape(listener)
        self.route = escape(route)
        form, fields = log.format or "json", log.fields or ()
        names = [name for name, _ in fields or ((ALL, ""),)]
        if cached and form in ("json", "logfmt") and ALL in names and "cache" not in names:
            fields = (*(fields or ((ALL, ""),)), ("cache", "{cache}"))
        self._format = self._http2_format = compile_format(form, fields, captures, tokens)
        # Only requests over HTTP/2 and HTTP/3 have the field `protocol`, as in the usual line.
        if form in ("json", "logfmt") and ALL in names and "protocol" not in names:
            fields = (*(fields or ((ALL, ""),)), ("protocol", "{protocol}"))
            self._http2_format = compile_format(form, fields, captures, tokens)
        self._has_calls = form in ("json", "logfmt") and ALL in names and "grpc_status" not in names
        self._skip = _compiled(log.skip or ())

    @classmethod
    def of(
        cls, listener: model.Listener, route: model.Route | None = None, captures: tuple[str, ...] = ()
    ) -> ChosenLog | None:
        """Return the log for a route or a listener. Returns None for the usual log, and if logging is off."""
        log = log_of(listener, route)
        if log is None or log.path == "off":
            return None
        cached = route is not None and route.cache is not None
        return cls(
            log,
            listener.name,
            "-" if route is None else route.name,
            captures,
            cached=cached,
            tokens=listener.token_values,
        )

    def line(self, logged: LoggedRequest) -> bytes:
        """Return the line for a request, or b"" if the request is not logged."""
        for skip in self._skip:
            if skip.holds(logged):
                return b""
        form = self._format
        if self._http2_format is not form and logged.protocol in (HTTP2, HTTP3):
            form = self._http2_format
        line = form.line(logged)
        if logged.grpc_status < 0 or not self._has_calls:
            return line
        if line.startswith(b"{"):
            return b'%b,"grpc_status":%d}\n' % (line[:-2], logged.grpc_status)
        return b"%b grpc_status=%d\n" % (line[:-1], logged.grpc_status)


class _Skip:
    """Decides which requests are left out of the log. A request is left out if it meets all conditions."""

    __slots__ = ("_faster_than", "_matches", "_statuses")

    def __init__(self, skipped: Skipped) -> None:
        self._statuses = frozenset(status for first, last in skipped.statuses for status in range(first, last + 1))
        self._faster_than = skipped.faster_than
        # The routing table tests all other conditions, such as hosts and methods, as it does for routes.
        self._matches = None if skipped.match == model.Match() else RoutingTable([(skipped.match, True)])

    def holds(self, logged: LoggedRequest) -> bool:
        """Whether a request meets all conditions.

        An unreadable request can meet only the status and time conditions.
        """
        status = AS_HTTP[logged.grpc_status] if logged.grpc_status > 0 else logged.status
        if self._statuses and status not in self._statuses:
            return False
        if self._faster_than is not None and logged.total >= self._faster_than:
            return False
        if self._matches is None or logged.head is None:
            return self._matches is None
        try:
            values = logged.values() if self._matches.needs_values else None
            request = logged.head if values is None else values
            return self._matches.find(request, logged.client().decode("ascii")) is not None
        except ProtocolError:  # the path of the request cannot be normalised, so it matches no condition
            return False


_latest: tuple[tuple[Skipped, ...], tuple[_Skip, ...]] = ((), ())


def _compiled(skip: tuple[Skipped, ...]) -> tuple[_Skip, ...]:
    """Compile the conditions.

    The latest result is cached, because thousands of routes may inherit the same conditions.
    """
    global _latest
    if skip is not _latest[0]:
        _latest = skip, tuple([_Skip(each) for each in skip])
    return _latest[1]
