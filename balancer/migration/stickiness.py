"""Translates how other products keep clients at one backend: by address, by a value of the request, or by a cookie.

The functions return settings for a pool, or the reason as text if there is no counterpart.
"""

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from balancer.config.checks.foreign_variables import translated, with_decoded_parameters
from balancer.migration.units import duration, present, seconds
from balancer.migration.words import flag, use

_KEYS: Final = {
    **dict.fromkeys(("source", "ip_hash", "client_ip_hash"), "{client}"),
    **dict.fromkeys(("uri whole", "uri_hash"), "{target}"),
    **dict.fromkeys(("hdr", "header"), "{header.NAME}"),
    **dict.fromkeys(("url_param", "query"), "{query.NAME}"),
    "uri": "{path}",
    "hash": "%[NAME]",
    "rdp-cookie": "rdp-cookie",  # this key has no counterpart
}
"""Maps the values of HAProxy's `balance` and Caddy's `lb_policy` to hash keys that `by_key` understands."""
_SECONDS_MAX: Final = 365 * 86400


def by_key(text: str) -> dict[str, Any] | str:
    """Translate the key of a hash, such as `$request_uri` or `%[src]`.

    If the key is the client's address, the result is `sticky: address`, which also keeps clients during short faults.
    """
    made, unknown = translated(text)
    if made == "{client}":
        return {"sticky": "address"}
    if unknown or "{" not in made:
        return f"{unknown[0] if unknown else text} has no counterpart; write sticky: cookie, or another hash_by"
    return {"strategy": "consistent_hash", "hash_by": with_decoded_parameters(made)}


def of_nginx(name: str, args: Sequence[str]) -> dict[str, Any] | str:
    """Translate `ip_hash`, `hash` or `sticky` of nginx.

    In nginx itself, the arguments of `sticky` begin with a type such as `cookie`. The third-party sticky module has no
    such type argument.
    """
    if name == "ip_hash":
        return {"sticky": "address"}
    if name == "hash":
        return by_key(args[0] if args else "")
    options = dict(arg.partition("=")[::2] for arg in args)
    field = options.get("lookup", "").removeprefix("$http_")
    if "learn" in options and options.get("create") == f"$upstream_http_{field}":
        use(*(arg for arg in args if arg.partition("=")[0] in ("learn", "create", "lookup", "zone")))
        return {"sticky": {"header": field.replace("_", "-")}}
    if "learn" in options or "route" in options:
        return "the backends name the session; write sticky: cookie, or application_cookie with their cookie"
    named = args[1] if args[:1] == ["cookie"] and len(args) > 1 else options.get("name", "")
    return _cookie(named, options)


def of_haproxy(balance: Sequence[str], cookie: Sequence[str], stick: Sequence[Sequence[str]]) -> dict[str, Any] | str:
    """Translate `balance`, `cookie` and `stick`. Empty if these lines do not keep clients at one server."""
    if cookie:
        use(cookie[0])
        if flag(cookie, "prefix", "rewrite") or not flag(cookie, "insert"):  # the application sets the cookie
            return {"sticky": {"application_cookie": cookie[0]}}
        options: dict[str, str] = {}
        for word, value in pairwise(cookie[1:]):
            same_site = re.fullmatch(r"(?i)SameSite=(\w+)", value) if word == "attr" else None
            name = "samesite" if same_site else word
            if name not in options and (same_site or word == "domain" or (word == "maxlife" and seconds(value))):
                use(word, value)
                options[name] = same_site[1] if same_site else value
        return _cookie(cookie[0], options)
    if field := _learned_field(stick):
        return {"sticky": {"header": field}}
    if stick:
        found = re.search(r"\bsrc\b|(?:re[qs]\.)?cook(?:ie)?\(([\w.-]+)\)", " ".join(stick[0]))
        if found is None:
            return "there is no table of sessions; write sticky: cookie, or strategy: consistent_hash with hash_by"
        for words in stick:
            if re.sub(r"^re[qs]\.", "", "".join(words[1:2])) == re.sub(r"^re[qs]\.", "", found[0]):
                use(*words[: 4 if words[2:3] == ["table"] else 2])
        flag(balance[:1] if not found[1] else (), "source")
        return {"sticky": {"application_cookie": found[1]} if found[1] else "address"}
    word, _, name = "".join(balance[:1]).partition("(")  # such as `hdr(X-User)` or `url_param id`
    if word not in ("source", "uri", "hdr", "url_param", "hash", "rdp-cookie"):
        return {}
    name = name.rstrip(")") or use(*balance[1 : 2 if word in ("url_param", "hash") else 1])
    use(balance[0])
    if word == "hash" and "," in name:
        return f"{name} has no counterpart; write sticky: cookie, or another hash_by"
    flag(balance, "path-only")  # {path} never has the host
    return _by_policy("uri whole" if word == "uri" and flag(balance, "whole") else word, name)


def _learned_field(stick: Sequence[Sequence[str]]) -> str:
    """Return the header field that the `stick` lines store from responses and look up in requests, or ""."""
    stored: dict[str, Sequence[str]] = {}
    matched: dict[str, Sequence[str]] = {}
    for words in stick:
        if rule := re.fullmatch(r"(store-response|match|on) (?:re[qs]\.)?f?hdr\(([\w-]+)\)", " ".join(words[:2])):
            rules = stored if rule[1] == "store-response" else matched
            rules[rule[2].lower()] = words
    for field, words in stored.items():
        if field in matched:
            use(*words[:2], *matched[field][:2])
            return field
    return ""


def of_caddy(policy: str, args: Sequence[str]) -> dict[str, Any]:
    """Translate an `lb_policy` of Caddy. Empty if it does not keep clients at one backend."""
    if policy == "cookie":
        return {"sticky": {"cookie": args[0]} if args else "cookie"}
    made = _by_policy(policy, "".join(args[:1]))
    return made if isinstance(made, dict) else {}


def _by_policy(policy: str, name: str) -> dict[str, Any] | str:
    """Translate a policy that uses a part of the request. `name` is the name of this header field or parameter."""
    return by_key(_KEYS[policy].replace("NAME", name)) if policy in _KEYS else {}


def _cookie(name: str, options: Mapping[str, str]) -> dict[str, Any]:
    """Return `sticky` for a cookie of the original. The original has already checked the cookie's name."""
    age = seconds(options.get("expires", "") or options.get("maxlife", ""))
    made = present(
        cookie=name,
        domain=options.get("domain", "").removeprefix("."),
        path=options.get("path", "").removeprefix("/") and options["path"],
        same_site=options.get("samesite", "").lower(),
        max_age=age and duration(age, least=1, most=_SECONDS_MAX),
    )
    return {"sticky": made or "cookie"}
