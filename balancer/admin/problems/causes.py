"""Finds the cause and remedy for a reason in logs and metrics, and for the evidence of a health check.

The texts are those of `errors.OUTCOMES`. This module adds the failures that are no outcome: error statuses of backends.
"""

import re
from enum import StrEnum
from typing import NamedTuple

from balancer import errors
from balancer.telemetry.metrics import ERROR_RESPONSE


class Cause(NamedTuple):
    """The cause of a failure. `words` is a clause that can follow "because". `remedy` has whole sentences."""

    words: str
    remedy: str


STATUS = "status_"  # for an error response, the reason is this prefix followed by the status

CAUSES = {reason: Cause(outcome.cause, outcome.remedy) for reason, outcome in errors.OUTCOMES.items()}
CAUSES[ERROR_RESPONSE] = _APPLICATION = Cause(
    "the backend answers with errors (5xx)",
    "Look into the log of the application. `balancer why` lists the failed requests.",
)
_LOOP = Cause(
    "the backend leads back to a balancer that the requests have passed (status 508)",
    "Correct the address of the backend: it must not be a listener of this balancer, or a proxy that sends to one.",
)
FULL = Cause("the backends are full: they are at their `max_connections`", errors.POOL_FULL.remedy)
LIMITED = Cause(
    "the backends seem overloaded, and the pool limited their requests",
    "Look for what slows the application down, such as its database. The limit ends by itself if it does not help.",
)
RESTING = CAUSES[errors.POOL_RESTING.reason]


class Symptom(StrEnum):
    """A group of reasons between which one fault can alternate."""

    UNKNOWN = ""
    UNRESOLVED = "unresolved"
    UNREACHABLE = "unreachable"
    TLS = "tls"
    LATE = "late"
    BROKEN = "broken"
    ERROR_STATUS = "error_status"
    NO_BACKEND = "no_backend"
    LOGIN = "login"
    OTHER = "other"


_OUTCOMES_OF = {
    Symptom.UNREACHABLE: (errors.CONNECT_FAILED, errors.CONNECT_TIMEOUT),
    Symptom.TLS: (
        *(errors.TLS_FAILED, errors.TLS_NAME_REFUSED, errors.TLS_REFUSED),
        *(errors.TLS_RENEGOTIATION, errors.TLS_TRUNCATED),
    ),
    Symptom.LATE: (
        *(errors.FIRST_BYTE_TIMEOUT, errors.ATTEMPT_TIMEOUT, errors.BODY_IDLE_TIMEOUT),
        *(errors.EXCHANGE_TIMEOUT, errors.BACKEND_UNHEALTHY),
    ),
    Symptom.BROKEN: (
        *(errors.STALE_CONNECTION, errors.UPSTREAM_RESET, errors.UPSTREAM_TRUNCATED),
        *(errors.BAD_RESPONSE, errors.BAD_RESPONSE_FRAMING, errors.BAD_RESPONSE_BODY),
    ),
    Symptom.NO_BACKEND: (errors.POOL_DOWN, errors.POOL_EMPTY, errors.POOL_RESTING),
    Symptom.LOGIN: (errors.AUTH_FAILED, errors.AUTH_TIMEOUT, errors.AUTH_UNAVAILABLE),
}
_SYMPTOMS = {outcome.reason: symptom for symptom, outcomes in _OUTCOMES_OF.items() for outcome in outcomes}
_SYMPTOMS |= {"": Symptom.UNKNOWN, Symptom.UNRESOLVED: Symptom.UNRESOLVED, ERROR_RESPONSE: Symptom.ERROR_STATUS}

_BY_EVIDENCE = {
    "connection refused": errors.CONNECT_FAILED,
    "no such file": errors.CONNECT_FAILED,
    "no route to host": errors.CONNECT_TIMEOUT,
    "no connection": errors.CONNECT_TIMEOUT,
    "TLS: no shared cipher": errors.TLS_REFUSED,
    "TLS": errors.TLS_FAILED,
    "not HTTP/2": errors.WRONG_PROTOCOL,
    "not HTTP": errors.BAD_RESPONSE,
    "not valid HTTP": errors.BAD_RESPONSE,
}
"""The causes of failed health checks. Each key is the beginning of an evidence text from `transport.probes.probe`."""

_REASON_OF_EJECTION = re.compile(r"(?:failures in a row, last|the trial request failed:) (\w+)")


def cause_of(reason: str) -> Cause:
    """Return the cause of a failed request or attempt."""
    if reason == f"{STATUS}{errors.LOOP.status}":
        return _LOOP
    if reason.startswith(STATUS):
        return _APPLICATION._replace(words=f"the backend answers with the status {reason.removeprefix(STATUS)}")
    return CAUSES.get(reason) or Cause(f"of {reason}", "Look up this reason in docs/reference/reasons.md.")


def symptom_of(reason: str) -> Symptom:
    return Symptom.ERROR_STATUS if reason.startswith(STATUS) else _SYMPTOMS.get(reason, Symptom.OTHER)


def reason_in(evidence: str) -> str:
    """Return the reason of the last failure, as named in the evidence text of an ejection.

    Return "" if it names none.
    """
    found = _REASON_OF_EJECTION.search(evidence)
    return found[1] if found else ""


def reason_of_check(evidence: str) -> str:
    """Return the reason with which a request would fail like this health check, or "" if the evidence names none."""
    return next((outcome.reason for start, outcome in _BY_EVIDENCE.items() if evidence.startswith(start)), "")
