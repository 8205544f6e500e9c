"""Translates the variables of nginx, HAProxy, Caddy and Traefik into our placeholders, such as `$remote_addr` into
`{client}`.

All other names stay as they are. `$$` is not changed either, because it stands for a single `$` in a configuration
file.
"""

import re
from typing import Final

from balancer.config.model.value_names import VALUES, is_known
from balancer.config.schema.scalars import shown

_NGINX: Final = {
    **dict.fromkeys(("remote_addr", "binary_remote_addr", "realip_remote_addr", "proxy_protocol_addr"), "{client}"),
    **dict.fromkeys(("host", "server_name"), "{host}"),
    "http_host": "{header.Host}",
    "scheme": "{scheme}",
    "server_port": "{port}",
    "request_id": "{request_id}",
    "request_method": "{method}",
    "request_uri": "{target}",
    **dict.fromkeys(("uri", "document_uri"), "{path}"),
    **dict.fromkeys(("args", "query_string"), "{raw_query}"),
    "remote_user": "{user}",
    "ssl_client_s_dn": "{tls.subject}",
    "ssl_client_i_dn": "{tls.issuer}",
    "ssl_client_serial": "{tls.serial}",
    "ssl_client_verify": "{tls.verify}",
    "ssl_client_escaped_cert": "{tls.certificate}",
}
_HAPROXY: Final = {
    "http_auth_user": "{user}",
    "src": "{client}",
    "method": "{method}",
    "path": "{path}",
    "query": "{raw_query}",
    "base": "{host}{path}",
    "ssl_fc_sni": "{host}",
    "pathq": "{target}",
    **dict.fromkeys(("url", "capture.req.uri"), "{target}"),
    "dst_port": "{port}",
    **dict.fromkeys(("unique-id", "uuid", "uuid()", "uuid(4)"), "{request_id}"),
    "ssl_c_s_dn": "{tls.subject}",
    "ssl_c_s_dn(cn)": "{tls.common_name}",
    "ssl_c_i_dn": "{tls.issuer}",
    "ssl_c_serial": "{tls.serial}",
}
_CADDY: Final = {
    **dict.fromkeys(
        ("client_ip", "client_addr", "remote", "remote_ip", "remote_host", "remote_addr", "src", "http.vars.client_ip"),
        "{client}",
    ),
    **dict.fromkeys(("http.request.remote.host", "http.request.remote"), "{client}"),
    **dict.fromkeys(("hostport", "http.request.hostport"), "{header.Host}"),
    **dict.fromkeys(("uuid", "http.request.uuid"), "{request_id}"),
    "http.request.host": "{host}",
    "http.request.scheme": "{scheme}",
    "http.request.method": "{method}",
    "http.request.port": "{port}",
    **dict.fromkeys(("uri", "http.request.uri", "http.request.orig_uri"), "{target}"),
    **dict.fromkeys(("http.request.uri.path", "http.request.orig_uri.path"), "{path}"),
    **dict.fromkeys(("http.request.uri.query", "http.request.orig_uri.query"), "{raw_query}"),
    **dict.fromkeys(("?query", "http.request.uri.prefixed_query", "http.request.orig_uri.prefixed_query"), "{query}"),
    "http.auth.user.id": "{user}",
    **dict.fromkeys(("tls_client_subject", "http.request.tls.client.subject"), "{tls.subject}"),
    **dict.fromkeys(("tls_client_issuer", "http.request.tls.client.issuer"), "{tls.issuer}"),
    **dict.fromkeys(("tls_client_fingerprint", "http.request.tls.client.fingerprint"), "{tls.fingerprint}"),
}
_OTHERS: Final = (
    *("hostname", "server_addr", "server_protocol", "remote_port", "request", "proxy_host", "request_length"),
    *("proxy_add_x_forwarded_for", "request_time", "status", "time_iso8601", "time_local", "msec", "connection"),
    *("connection_upgrade", "upstream", "body_bytes_sent", "bytes_sent", "is_args"),
)
_FAMILIES: Final = {"http_": "header", "cookie_": "cookie", "arg_": "raw_query"}
_OTHER_FAMILIES: Final = ("proxy_", "sent_http_", "ssl_", "upstream_")
_CADDY_FAMILIES: Final = ("http.", "tls.", "env.", "system.")
_NAME: Final = r"(?:arg|cookie|http)_\w+|[a-z_][a-z0-9_]*|[1-9]"  # other names with capitals are of the environment
_VARIABLE: Final = re.compile(
    r"(?P<query>\$(?:is_args|\{is_args\})\$(?:(?:args|query_string)\b|\{(?:args|query_string)\}))"
    rf"|\$\$|\$\{{(?P<braced>{_NAME})\}}|\$(?P<plain>{_NAME})(?![A-Za-z0-9_])"
    r"|%\[(?P<fetch>[a-z][^\]]*)\]|\{(?P<caddy>[a-z][\w.-]*|\?query)\}",
    re.ASCII,
)
_FETCHED_FIELD: Final = re.compile(
    r"(?:req\.)?f?hdr\(([\w-]+)\)|(?:req\.)?cook\(([\w-]+)\)|url(?:p|_param)\(([\w-]+)\)"
)
_QUERY_AT_END: Final = re.compile(r"^([^?]*)\?\{raw_query\}$")
"""`{query}` can replace this, and leaves no lone question mark. Text behind it would need the question mark."""
_CONVERTED: Final = re.compile(
    r",(?:map|regsub|in_table|table_|sha|digest|hmac|crc|xxh|djb|sdbm|wt6|(?:ub64|base64|b64)|jwt_|json|iif|ltime|utime)"
)
"""Converters of HAProxy that change the meaning of a value. For example, `map` can turn an address into a country."""
_INSTEAD: Final = {
    "proxy_add_x_forwarded_for": "the addresses are sent in X-Forwarded-For anyway: remove this",
    "is_args": "{query} is the query with its question mark, and {raw_query} is the query without it",
    "proxy_host": "the pool's host: backend sends that name",
}


def translated(text: str, *, groups: bool = True) -> tuple[str, list[str]]:
    """Return two results: `text` with our placeholders instead of foreign variables, and the list of variables for
    which we have no placeholder.

    With `groups`, `$1` is a group of a pattern. Otherwise, `$1` is normal text, such as a price.
    """
    unknown: list[str] = []

    def ours(found: re.Match[str]) -> str:
        if found["query"]:
            return "{query}"
        name, fetch, caddy = found["braced"] or found["plain"], found["fetch"], found["caddy"]
        if name and (groups or not name.isdigit()):
            value, known = _of_nginx(name), _is_nginx(name)
        elif fetch:
            value, known = _of_haproxy(fetch), True
        elif caddy and not is_known(caddy):
            value, known = _of_caddy(caddy), caddy.startswith(_CADDY_FAMILIES)
        else:
            return found[0]
        if value is None and known:
            unknown.append(found[0])
        return found[0] if value is None else value

    made = _VARIABLE.sub(ours, text)
    return text if made == text else with_optional_query(made), unknown


def with_optional_query(text: str) -> str:
    """Replace `?{raw_query}` at the end of a URL by `{query}`."""
    return _QUERY_AT_END.sub(r"\1{query}", text)


def with_decoded_parameters(text: str) -> str:
    """Return `text` with `{query.NAME}`. Keys need this, or a client could get another key by another spelling."""
    return text.replace("{raw_query.", "{query.")


def hint(text: str, *, groups: bool = True) -> str:
    """Return a message about the first problem with a foreign variable in `text`, or "" if there is none."""
    right, unknown = translated(text, groups=groups)
    if unknown:
        advice = _INSTEAD.get(unknown[0].strip("${}"), f"possible here: {', '.join(f'{{{name}}}' for name in VALUES)}")
        return f"{unknown[0]} is sent unchanged, because it is not a value here; {advice}"
    return "" if right == text else f"{_first(text)} is sent unchanged; write {shown(right)}"


def _first(text: str) -> str:
    return next(found[0] for found in _VARIABLE.finditer(text) if translated(found[0])[0] != found[0])


def _of_nginx(name: str) -> str | None:
    if name.isdigit():
        return f"{{{name}}}"
    for prefix, family in _FAMILIES.items():
        if name.startswith(prefix) and name not in _NGINX:
            member = name.removeprefix(prefix)
            return f"{{{family}.{member.replace('_', '-') if family == 'header' else member}}}"
    return _NGINX.get(name)


def _of_haproxy(fetch: str) -> str | None:
    if _CONVERTED.search(fetch):
        return None
    found = _FETCHED_FIELD.match(fetch)
    if found is not None:
        families = ("header", "cookie", "query" if ",url_dec" in fetch else "raw_query")
        return next(f"{{{family}.{name}}}" for family, name in zip(families, found.groups(), strict=True) if name)
    return _HAPROXY.get(fetch.partition(",")[0])


def _of_caddy(name: str) -> str | None:
    families = (
        ("http.request.header.", "header"),
        ("http.request.cookie.", "cookie"),
        ("http.request.uri.query.", "query"),
    )
    for prefix, family in families:
        if name.startswith(prefix):
            return f"{{{family}.{name.removeprefix(prefix)}}}"
    return _CADDY.get(name)


def _is_nginx(name: str) -> bool:
    return name in _OTHERS or name.startswith(_OTHER_FAMILIES)
