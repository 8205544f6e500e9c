"""The schema of health checks, outlier detection and retries."""

import re
from typing import Annotated, Any, ClassVar

from balancer.config.model.methods import METHODS
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OneOrMany, OrOff, key
from balancer.config.schema.fields import (
    Boolean,
    HeaderName,
    HeaderValue,
    Kind,
    choice,
    duration,
    duration_or_off,
    integer,
    integer_or_off,
    of,
    share,
    share_or_off,
)
from balancer.config.schema.pool_tls import PoolTls
from balancer.config.schema.scalars import integer as whole_number
from balancer.config.schema.scalars import is_off, is_on, shown
from balancer.config.schema.suggestions import did_you_mean

FAILURES = ("connect_failure", "reset", "timeout")
_A_STATUS = "a status of 400 to 599"
ROLE_MAX = 64  # characters; the name appears in each event about a backend
SERVICE_MAX = 1024  # characters; the name is sent with each check
DATAGRAM_MAX = 8192  # bytes, as for `expect_text`
BODY_MAX = 32 * 1024  # bytes; it fits into the first window of HTTP/2
_DNS_NAME = re.compile(r"([A-Za-z0-9_-]{1,63}\.)*[A-Za-z0-9_-]{1,63}\.?")
_METHOD = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,64}", re.ASCII)
_RANGE = re.compile(r"([0-9]{3})(?: ?- ?([0-9]{3}))?", re.ASCII)
_STATUS_CLASS = re.compile(r"([2-5])xx", re.IGNORECASE)
_RANGE_SCHEMA: dict[str, Any] = {
    "anyOf": [
        {"type": "integer", "minimum": 200, "maximum": 599},
        {"type": "string", "pattern": r"^([2-5][0-9]{2}( ?- ?[2-5][0-9]{2})?|.*\$\{.*)$"},
    ]
}
_WHEN_SCHEMA: dict[str, Any] = {
    "anyOf": [
        {"enum": list(FAILURES)},
        {"type": "integer", "minimum": 400, "maximum": 599},
        {"type": "string", "pattern": r"\$\{"},
    ]
}


def check_target(text: str) -> str:
    """Check the path of a health check, with an optional query (RFC 9112 section 3.2.1)."""
    if not text.startswith("/"):
        url, _, path = text.partition("://")[2].partition("/")
        raise ValueError(f"{shown(text)} does not start with /; write {shown('/' + (path if url else text))}")
    if not all("!" <= char <= "~" for char in text):
        raise ValueError(f"{shown(text)} contains a space or a character that no request may; write it percent-encoded")
    if "#" in text:
        raise ValueError(f"{shown(text)} contains a fragment, which is never sent; remove it, or write %23")
    if len(text) > 8192:
        raise ValueError("has more than 8,192 characters, which backends refuse; shorten it")
    return str(text)


def check_method(text: str) -> str:
    """Check the method of a health check. CONNECT and TRACE are refused, because they do not test the health."""
    if text.upper() in ("CONNECT", "TRACE"):
        raise ValueError(f"{shown(text)} asks for a tunnel or an echo, not for health; write GET, HEAD or OPTIONS")
    if text not in METHODS and text.upper() in METHODS:
        raise ValueError(f"{shown(text)} is not a method, they are case-sensitive; did you mean {text.upper()}?")
    if not _METHOD.fullmatch(text):
        raise ValueError(f"{shown(text)} is not a method; write GET, HEAD or OPTIONS")
    return str(text)


def _body(text: str) -> str:
    if len(text.encode("utf-8", "replace")) > BODY_MAX:
        raise ValueError(f"has more than {BODY_MAX // 1024} KiB, and is sent with each check; shorten it")
    return str(text)


def status_range(text: str) -> tuple[int, int]:
    """Parse `204` or `200-299` into the first and last status."""
    whole = _STATUS_CLASS.fullmatch(text)
    if whole is not None:
        raise ValueError(f"{shown(text)} is not a status; write {whole[1]}00-{whole[1]}99")
    if "," in text:
        raise ValueError(f"{shown(text)} is not one status; write a list, such as [200-299, 404]")
    found = _RANGE.fullmatch(text)
    if found is None:
        raise ValueError(f"{shown(text)} is not a status or a range of them; write, for example, 204 or 200-399")
    first = int(found[1])
    last = int(found[2] or found[1])
    if first > last:
        raise ValueError(f"{shown(text)} has its ends in the wrong order; write {last}-{first}")
    if first < 200 or last > 599:
        raise ValueError(f"{shown(text)} is out of range; a check's answer has a status of 200 to 599")
    return first, last


def retried(text: str) -> str:
    if text in FAILURES:
        return str(text)
    if not text[:1].isdigit():
        raise ValueError(f"{shown(text)} is not possible; {did_you_mean(text, (*FAILURES, _A_STATUS))}")
    if _STATUS_CLASS.fullmatch(text) or "-" in text:
        raise ValueError(f"{shown(text)} is not one status; list them, such as [502, 503, 504]")
    status = whole_number(text)
    if not 400 <= status <= 599:
        raise ValueError(f"{shown(text)} is not the status of a failure; write 400 to 599")
    return str(status)


def _expected_text(text: str) -> str:
    if not text:
        raise ValueError("is empty, and every response contains that; write a text, or remove the key")
    if len(text.encode()) > 8192:
        raise ValueError("has more than 8,192 bytes; shorten it")
    return str(text)


def _sent_text(text: str) -> str:
    if len(text.encode()) > DATAGRAM_MAX:
        raise ValueError(f"has more than {DATAGRAM_MAX:,} bytes; shorten it")
    return str(text)


def _hex(text: str) -> str:
    try:
        data = bytes.fromhex(text)
    except ValueError:
        raise ValueError("is not hex; write two digits for each byte, such as 01 ff, no 0x") from None
    if not 0 < len(data) <= DATAGRAM_MAX:
        raise ValueError(f"must have 1 to {DATAGRAM_MAX:,} bytes")
    return data.hex()


def _dns_name(text: str) -> str:
    if not _DNS_NAME.fullmatch(text) or len(text.removesuffix(".")) > 253:
        raise ValueError(f"{shown(text)} is not a DNS name; write, for example, www.example.com, in ASCII (xn--)")
    return str(text).removesuffix(".")


def _service(text: str) -> str:
    if len(text) > SERVICE_MAX or not text.isprintable():
        raise ValueError(f"must be a name of at most {SERVICE_MAX:,} printable characters, such as shop.Orders")
    return str(text)


def _mode(text: str) -> str:
    if is_off(text):
        raise ValueError("`off` is not a mode; write outlier_detection: off, or mode: observe to count and do nothing")
    return str(choice("observe", "enforce").parse(text))


def _role(text: str) -> str:
    if is_off(text) or text.lower() in ("true", "on", "yes", "no"):
        raise ValueError(f"{shown(text)} does not name a role; write, for example, `primary`, or remove the key")
    if not text.strip() or len(text) > ROLE_MAX or not text.isprintable():
        raise ValueError(f"must be a short name of 1 to {ROLE_MAX} printable characters, such as primary")
    return str(text)


StatusRange = Annotated[tuple[int, int], Kind("status or range", status_range, _RANGE_SCHEMA)]
Retried = Annotated[str, Kind("connect_failure, reset, timeout or status", retried, _WHEN_SCHEMA)]


class HealthCheck(Base):
    """Active health checks of each backend. A single value is the path, tcp, grpc or dns; {} uses all defaults."""

    short: ClassVar[str] = "path"

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        if text in ("tcp", "grpc", "udp", "dns"):
            return {"type": text}
        if is_on(text):
            raise ValueError(f"{shown(text)} does not say what to check; write the path, such as /healthz, or {{}}")
        if text in ("false", "no", "none"):
            raise ValueError(f"{shown(text)} is not possible; write off")
        return {cls.short: text}

    type: Annotated[str, choice("http", "tcp", "grpc", "udp", "dns")] = key(
        "http",
        description="http sends a request; tcp opens a connection, and can send and expect; "
        "grpc calls the health service grpc.health.v1 "
        "over HTTP/2, and expects SERVING; udp sends a datagram, and expects an answer; dns sends a DNS query over "
        "UDP. http: a backend that hangs still accepts connections.",
    )
    path: Annotated[str, of("path", check_target)] = key(
        "/",
        description="Path to request, with a query if needed. /: every site has it.",
    )
    method: Annotated[str, of("method", check_method)] = key(
        "GET",
        description="Method of the request, in capitals. GET: every application supports it. With `body`, the "
        "default is POST.",
    )
    host: Annotated[str, of("host", addresses.authority)] | None = key(
        None,
        description="Host header of the request. Unset: the pool's `host` if that is a name, or else the backend's "
        "host.",
    )
    headers: dict[HeaderName, HeaderValue] = key(dict, description="More headers for the request. Empty: none.")
    body: Annotated[str, of("text", _body)] = key(
        "",
        description="Body of the request, as text in UTF-8, with up to 32 KiB. Write JSON in quotes, and name the "
        "Content-Type in `headers`. Empty: no body.",
        example="ping",
    )
    expect_status: Annotated[list[StatusRange], OneOrMany()] = key(
        "200-399",
        description="Statuses of healthy backends: 204, 200-299, or a list. Redirects are not followed. 200-399: a "
        "redirect comes from a working application.",
    )
    expect_text: Annotated[str, of("text", _expected_text)] | None = key(
        None,
        description="Text that the response must contain in its first 64 KiB. Unset: only the status counts; for "
        "the types udp and tcp, any answer passes. Without `send`, a check of the type tcp searches the greeting.",
    )
    send: Annotated[str, of("text", _sent_text)] | None = key(
        None,
        description="For the types udp and tcp: what to send, as text in UTF-8. No output shows it. Unset: "
        "`send_hex` has it, or a TCP check sends nothing.",
        example="ping",
    )
    send_hex: Annotated[str, of("bytes in hex", _hex)] | None = key(
        None,
        description="For the types udp and tcp: what to send, in hex with or without spaces. Unset: `send` has it.",
        example="01 ff",
    )
    expect_hex: Annotated[str, of("bytes in hex", _hex)] | None = key(
        None,
        description="For the types udp and tcp: bytes that the answer must contain. Unset: none.",
        example="01 ff",
    )
    name: Annotated[str, of("DNS name", _dns_name)] | None = key(
        None,
        description="For the type dns: a name whose A record is asked for. The answer must have the code NOERROR. "
        "Unset: the check asks about the root, and any answer passes.",
        example="www.example.com",
    )
    service: Annotated[str, of("name of a service", _service)] = key(
        "",
        description="For the type grpc: the service to ask about, as the application has named it. Empty: the whole "
        "server.",
        example="shop.Orders",
    )
    protocol: Annotated[str, choice("http1", "http2")] | None = key(
        None,
        description="Protocol for the type http. Unset: `protocol` of the pool at the port of the backend, and http1 "
        "at another port.",
    )
    port: Annotated[int, integer(1, 65535)] | None = key(
        None,
        description="Port to check. `check_port` of a backend has precedence. Unset: the port of the backend.",
    )
    tls: Annotated[PoolTls | None, OrOff()] = key(
        None,
        description="TLS for the checks alone, or off for checks without TLS. The section takes nothing from `tls` of "
        "the pool; {} uses all defaults. Unset: as the pool.",
    )
    role: Annotated[str, of("name of a role", _role)] | None = key(
        None,
        description="Name of the role that a backend has while its check passes, such as primary for `GET /primary` "
        "of Patroni. Only such backends serve, and their connections end when they lose it. Unset: the check measures "
        "health.",
        example="primary",
    )
    interval: Annotated[float, duration("10ms", "24h")] = key(
        "5s",
        description="Time between two checks of a backend, with a random deviation of up to 10 %. 5s: a failure is "
        "noticed within 15 s.",
    )
    fast_interval: Annotated[float, duration("10ms", "24h")] = key(
        "1s",
        description="Time between checks while a backend is new, does not respond, or is about to change its state. "
        "It never exceeds `interval`. 1s: a change is confirmed within seconds.",
    )
    timeout: Annotated[float, duration("1ms", "10m")] = key(
        "2s",
        description="Time for the whole check, including the connection. 2s: a healthy backend is faster.",
    )
    healthy_after: Annotated[int, integer(1, 100)] = key(
        2,
        description="Successful checks in a row until an unhealthy backend is used again. The first check of a new "
        "backend decides alone. 2: a single success may be chance. With `role`, the default is 1; a higher value also "
        "applies to a backend that joins the pool.",
    )
    unhealthy_after: Annotated[int, integer(1, 100)] = key(
        3,
        description="Failed checks in a row until a healthy backend is no longer used. 3: a single lost packet must "
        "not decide.",
    )


class OutlierDetection(Base):
    """Detection of failing backends by the results of real traffic. Failing backends are ejected for some time."""

    mode: Annotated[str, Kind("observe or enforce", _mode, {"enum": ["observe", "enforce"]})] = key(
        "enforce",
        description="observe only counts and logs ejections. enforce: waiting for a health check costs requests.",
    )
    consecutive_failures: Annotated[int | None, integer_or_off(1, 1000)] = key(
        5,
        description="Failures in a row, in all workers together, that eject a backend, or off. 5: single failures do "
        "no harm.",
    )
    failure_rate: Boolean = key(
        True,
        description="Eject a backend that fails much more often than the rest of the pool. true: partly broken "
        "backends seldom fail five times in a row.",
    )
    latency: Boolean = key(
        False,
        description="Lower the weight of a backend that is much slower than the rest of the pool. false: its requests "
        "may be the cause, and the others may have no room.",
    )
    silent_after: Annotated[float | None, duration_or_off("10ms", "1h")] = key(
        "100ms",
        description="If five requests wait at a backend for this time without any response, while the others answer "
        "theirs, it gets only single requests until it responds. 100ms: such a silence is unusual, and much shorter "
        "than any timeout.",
    )
    window: Annotated[float, duration("100ms", "1h")] = key(
        "10s",
        description="Time over which the failure rate and the latency are measured. 10s: enough requests, and still "
        "recent.",
    )
    base_ejection: Annotated[float, duration("10ms", "24h")] = key(
        "10s",
        description="Duration of the first ejection, unless the backend proves earlier that it works. Later ones last "
        "longer, and become shorter again if the backend works. 10s: long enough for most restarts.",
    )
    max_ejection: Annotated[float, duration("10ms", "24h")] = key(
        "5m", description="Longest duration of an ejection. 5m: a repaired backend returns soon."
    )
    max_ejected: Annotated[float, share("1%", "100%")] = key(
        "50%",
        description="Share of the pool's backends that may be ejected while the others are not known to work. In "
        "a pool of two or more, one backend may always be ejected, but never the last one. 50%: if most "
        "backends fail, the cause is probably elsewhere.",
    )


class Retry(Base):
    """Further attempts after a failed one, if possible at another backend."""

    attempts: Annotated[int, integer(1, 10)] | None = key(
        None,
        description="Most attempts for one request, including the first one. 1 means no retries. Attempts that sent "
        "nothing do not count. Without this key, each backend is tried once, up to seven, or until two have dropped "
        "the request.",
    )
    when: Annotated[list[Retried], OneOrMany()] = key(
        [*FAILURES, 502, 503, 504],
        description="Failures after which a request is repeated. connect_failure: TCP or TLS failed or took too long. "
        "reset: the connection ended, or the response was invalid. timeout: `first_byte` or `attempt` was exceeded, "
        "or the health checks of the backend get no answer. Statuses from 400 to 599 are possible as well. Some "
        "requests are never retried (see docs/reference/failure-rules.md), and those of sticky sessions only if you "
        "write this key. These: a 500 is usually the application's answer to this request.",
    )
    budget: Annotated[float | None, share_or_off("0.1%", "100%")] = key(
        "15%",
        description="Retries that may fail, as a share of the pool's requests, in all workers together, or off for no "
        "limit. A slow one counts once for each 100 ms. 15%: a broken page or an overload causes hardly more load "
        "by retries.",
    )
    budget_min: Annotated[int, integer_or_off(1, 100_000, off=0)] = key(
        3,
        description="Retries per second that may fail in addition to the budget, or off for none. Unused ones remain "
        "for about 10 s. 3: with little traffic, 15% would be almost nothing.",
    )
    wait: Annotated[float | None, duration_or_off("100ms", "1m")] = key(
        "3s",
        description="Time for which each request waits if no backend accepts a connection or passes its checks. New "
        "requests do not wait once the outage has lasted for 10 s and for this time. At most 1,000 wait in a worker. "
        "3s: enough for most restarts.",
    )
