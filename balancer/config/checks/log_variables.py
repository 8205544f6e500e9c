"""Translates the variables in log formats of nginx and HAProxy into our values, such as `$status` into `{status}`.

`foreign_variables` translates the variables that can also occur in other texts.
"""

import re
from collections.abc import Iterator
from typing import Final

from balancer.config.checks.foreign_variables import translated
from balancer.config.model.access_log_fields import TEMPLATES

_NGINX: Final = {
    "request": "{request}",
    "status": "{status}",
    "upstream_status": "{status}",
    "body_bytes_sent": "{body_bytes_out}",
    "bytes_sent": "{bytes_out}",
    "request_length": "{bytes_in}",
    "request_time": "{total_s}",
    "upstream_response_time": "{backend_s}",
    "upstream_header_time": "{first_byte_s}",
    "upstream_connect_time": "{connect_s}",
    "upstream_queue_time": "{queue_s}",
    "otel_trace_id": "{trace_id}",
    "otel_span_id": "{span_id}",
    "upstream_addr": "{backend_address}",
    "proxy_host": "{pool}",
    "proxy_add_x_forwarded_for": "{header.X-Forwarded-For}",
    "server_protocol": "{protocol}",
    "time_local": "{time_local}",
    "time_iso8601": "{time}",
    "msec": "{time_unix}",
}
_HAPROXY: Final = {
    "ci": "{client}",
    "ID": "{id}",
    "f": "{listener}",
    "ft": "{listener}",
    "b": "{pool}",
    "s": "{backend}",
    "si": "{backend_address}",
    "ST": "{status}",
    "B": "{bytes_out}",
    "U": "{bytes_in}",
    "HM": "{method}",
    "HP": "{path}",
    "HPO": "{path}",
    "HQ": "{query}",
    "HU": "{target}",
    "HV": "{protocol}",
    "r": "{request}",
    "Tw": "{queue_ms}",
    "Tc": "{connect_ms}",
    "Tr": "{first_byte_ms}",
    "Ta": "{total_ms}",
    "Tt": "{total_ms}",
    "t": "{time}",
    "tr": "{time}",
    "T": "{time}",
}
_VARIABLE: Final = re.compile(
    r"\$\$|\$is_args\$(?:args|query_string)\b|\$([a-z][a-z0-9_]*)"
    r"|%(?:\{[^}]*\})?([A-Za-z]{1,3})(?![A-Za-z])|%\[[^\]]*\]",
    re.ASCII,
)
# Apache uses some of HAProxy's short codes with other meanings. This pattern has only the codes that are unique to
# HAProxy.
_ONLY_HAPROXY: Final = re.compile(r"%(?:\{[^}]*\})?(?:ci|ID|ft|si|ST|H[MPQUV]|T[acrRt]|tr)(?![A-Za-z])", re.ASCII)


def variables(text: str) -> Iterator[tuple[str, str | None]]:
    """Yield each foreign variable in the log format `text`, with our placeholder for it (None if we have none)."""
    of_haproxy = _ONLY_HAPROXY.search(text) is not None
    for found in _VARIABLE.finditer(text):
        variable, name, code = found[0], found[1], found[2]
        if variable == "$$":
            continue
        if name in _NGINX:
            yield variable, _NGINX[name]
        elif code is not None:
            if of_haproxy:
                yield variable, _HAPROXY.get(code)
        else:
            ours, unknown = translated(variable)
            if unknown or ours != variable:
                yield variable, None if unknown else ours


def hint(text: str) -> str:
    """Return advice for a log format with foreign variables, or "" if it has none."""
    found = dict(variables(text))
    if not found:
        return ""
    missing = [variable for variable, ours in found.items() if ours is None]
    if missing:
        return f"{missing[0]} is not a value here, and would be logged unchanged; remove it, or see docs/how-to/logs.md"
    ours = _VARIABLE.sub(lambda match: found.get(match[0]) or match[0], text)
    for name, template in TEMPLATES.items():
        if ours.lower() == template.lower():
            return f"write format: {name}, which is the same"
    pairs = ", ".join(f"{value} for {variable}" for variable, value in found.items())
    return f"variables of other programs would be logged unchanged; write {pairs}"
