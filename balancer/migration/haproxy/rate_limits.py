"""Converts rules of HAProxy that refuse clients with too many requests into our rate limits.

A stick table with `http_req_rate(10s)` counts the requests of a client in the last 10 seconds. Our limit allows the
same number of requests in 10 seconds.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from balancer.config.checks.foreign_variables import with_decoded_parameters
from balancer.migration.conditions import UnsupportedConditionError
from balancer.migration.haproxy.sections import Section
from balancer.migration.haproxy.values import placeholder
from balancer.migration.units import duration, seconds

type Counted = tuple[str, str, int]
"""A criterion such as `sc_http_req_rate(0) gt 20`: its name, its arguments, and the highest value that passes."""

BODY: Final = "body"
"""The name of all criteria for the size of a request's body."""
RATE: Final = re.compile(r"(src|sc([0-9])?)_(http_req_rate|conn_rate|conn_cur)$")
"""Criteria for the number of a client's requests or connections."""
MARK: Final = re.compile(r"(?:src|sc[0-9]?)_inc_gpc[0-9]?$")
"""Criteria that mark a client and are always true."""


def rate_limit(
    counted: Counted, section: Section, sections: Mapping[str, Section]
) -> tuple[dict[str, Any], str, list[str]]:
    """Translate a rule of `section` that refuses a client if it exceeds the rate in `counted`.

    Returns the limit, the name of the section with the stick table, and the condition for the requests that are
    counted. Raises UnsupportedConditionError.
    """
    name, argument, most = counted
    if most < 1:
        raise UnsupportedConditionError("its comparison has no counterpart; write the limit into `rate_limits`")
    _, subject, digit, kind, _ = RATE.split(name)
    words = [word.strip() for word in argument.split(",") if word.strip()]
    condition: list[str] = []
    if subject != "src":
        subject, tables, condition = _tracked(section, digit or (words.pop(0) if words else "0"))
        words += tables
    table = sections.get("".join(words[:1]), section)
    by = with_decoded_parameters(placeholder(subject))
    if not by or (kind != "http_req_rate" and by != "{client}"):
        raise UnsupportedConditionError(f"no limit counts by {subject}; choose another `by` in `rate_limits`")
    if kind == "conn_cur":
        return {"max_connections_per_client": most}, table.name, condition
    stored = re.search(rf"{kind}\((\w+)\)", " ".join(word for each in table.all("stick-table") for word in each.args))
    if stored is None:
        raise UnsupportedConditionError("its stick table is not in this file; write the limit into `rate_limits`")
    limit = f"{most}/{duration(seconds(stored[1], 'ms') or 1.0)}"
    made = {"connections" if kind == "conn_rate" else "requests": limit}
    return made | ({} if by == "{client}" else {"by": by}), table.name, condition


def _tracked(section: Section, number: str) -> tuple[str, list[str], list[str]]:
    """Find the rule that counts requests with the counter `number`.

    Returns the value that identifies a client (such as its address), the name of the table, and the condition of the
    rule.
    """
    lines = [line for line in section.each("http-request", "tcp-request") if f"track-sc{number}" in line.args[:-1]]
    if not lines or (len(lines) > 1 and lines[0].condition):
        raise UnsupportedConditionError(f"no rule has track-sc{number}, or several rules have it with conditions")
    subject, *rest = lines[0].args[lines[0].args.index(f"track-sc{number}") + 1 :]
    return subject, rest[1:2] if rest[:1] == ["table"] else [], lines[0].condition
