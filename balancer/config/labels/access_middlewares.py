"""The middlewares of Traefik that decide which requests may pass: networks, rate limits and logins."""

from ipaddress import ip_network
from typing import Final
from urllib.parse import urlsplit

from balancer.config.labels.draft import Draft, in_a_row
from balancer.config.labels.matchers import network
from balancer.config.labels.options import LabelError, Options
from balancer.config.model.containers import SUFFIX
from balancer.config.schema.scalars import shown

USERS_FILE: Final = "File"
"""The option for a file with users. Only imported configurations can set it.

Labels must not name a file on the machine of the balancer. The capital letter in this name prevents that, because all
options from labels are converted to lower case.
"""
_PAIRS_MAX: Final = 2500  # comparing them takes a few milliseconds


def ip_allow_list(draft: Draft, _name: str, options: Options) -> None:
    """Allow only some networks. `trusted_proxies` of the listener determines which address of a client is compared."""
    networks = options.words("sourcerange")
    if not networks:
        raise LabelError("sourcerange is missing")
    _refuse_depth(options, "ipstrategy.depth")
    if options.number("rejectstatuscode", 403) != 403:
        raise LabelError("rejectstatuscode is always 403 here")
    allowed = [network(each) for each in networks]
    draft.route["allow"] = in_both(draft.route["allow"], allowed) if "allow" in draft.route else allowed


def in_both(first: list[str], second: list[str]) -> list[str]:
    """Return the networks that two lists allow. Raises LabelError for none, because an empty list allows all."""
    if first == second:
        return first
    if len(first) * len(second) > _PAIRS_MAX:
        raise LabelError("two lists of this length cannot be combined here; write one")
    mine, theirs = ([ip_network(each) for each in texts] for texts in (first, second))
    pairs = [(one, other) for one in mine for other in theirs if one.version == other.version and one.overlaps(other)]
    if not pairs:
        raise LabelError("an earlier middleware allows none of its networks")
    return list(dict.fromkeys(network(str(max(pair, key=lambda each: each.prefixlen))) for pair in pairs))


def _refuse_depth(options: Options, name: str) -> None:
    """Refuse the option for the number of proxies in front, unless it is 0. With 0, the peer's address is used."""
    if options.number(name):
        raise LabelError(f"{name} is not supported; name the proxies in front in `trusted_proxies` of the listener")


def rate_limit(draft: Draft, name: str, options: Options) -> None:
    """Limit requests by client, by host or by the value of a header field."""
    average = options.number("average")
    period = options.duration("period") or "1s"
    burst = options.number("burst", 1)
    by = _counted_by(options, "{client}")
    if average < 0 or burst < 1:
        raise LabelError("average must not be below 0, and burst not below 1")
    if average:  # 0 means no limit
        limit = {"requests": f"{average}/{period}", "burst": burst, "by": by}
        draft.route.setdefault("rate_limits", []).append(draft.add("rate_limits", name + SUFFIX, limit))


def in_flight_requests(draft: Draft, name: str, options: Options) -> None:
    """Limit concurrent requests. Unlike a rate, Traefik counts them by host unless the options say otherwise."""
    amount = options.number("amount")
    by = _counted_by(options, "{client}" if "sourcecriterion.ipstrategy.depth" in options else "{host}")
    if amount < 1:
        raise LabelError("amount must be at least 1")
    limit = {"concurrent": amount, "by": by}
    draft.route.setdefault("rate_limits", []).append(draft.add("rate_limits", name + SUFFIX, limit))


def _counted_by(options: Options, default: str) -> str:
    by = default
    if field := options.text("sourcecriterion.requestheadername"):
        by = f"={{header.{field}}}"  # never empty: requests without the field share one count
    _refuse_depth(options, "sourcecriterion.ipstrategy.depth")
    return "{host}" if options.boolean("sourcecriterion.requesthost") else by


def _refuse_removed_fields(draft: Draft, needed: str = "") -> None:
    """Raise LabelError if an earlier middleware removes the header field `needed`, or any field if `needed` is empty.
    If a field is removed before the login checks it, the login could admit clients that it should refuse.
    """
    for field in draft.route.get("headers", {}).get("request", {}).get("remove", ()):
        if field.lower() == needed or not needed:
            raise LabelError(f"an earlier middleware removes {field}, which the login may need")


def basic_auth(draft: Draft, _name: str, options: Options) -> None:
    _refuse_removed_fields(draft, "authorization")
    users, file = options.words("users"), options.text(USERS_FILE)
    if "usersfile" in options:
        raise LabelError("usersfile would be a file of the balancer; write the users into the label `users`")
    if not users and not file:
        raise LabelError("users is missing")
    if options.boolean("removeheader"):
        draft.fields("request", "remove").append("Authorization")
    if field := options.text("headerfield"):
        draft.fields("request", "set")[field] = "{user}"
    sources = {key: value for key, value in (("file", file), ("users", users)) if value}
    draft.set_once("basic_auth", {**sources, "realm": options.text("realm") or "traefik"})


def forward_auth(draft: Draft, name: str, options: Options) -> None:
    """Let another service decide about each request.

    Three options are ignored:

    - `trustForwardHeader`: `trusted_proxies` of the listener decides whose forwarding fields are trusted.
    - `addAuthCookiesToResponse`: the client always gets all cookies that the service sets.
    - `maxResponseBodySize`: the balancer has its own fixed limit for the body of the service's answer.
    """
    _refuse_removed_fields(draft)
    address = options.text("address")
    try:
        url = urlsplit(address)
        host, port = url.hostname, url.port
    except ValueError:
        host, port, url = None, None, urlsplit("")
    if not host or url.scheme not in ("http", "https"):
        raise LabelError(f"address: {shown(address)} is not a URL such as http://authelia:9091/api/authz/forward-auth")
    options.ignore("trustforwardheader", "addauthcookiestoresponse", "maxresponsebodysize")
    pool: dict[str, object] = {
        "backends": [f"{f'[{host}]' if ':' in host else host}:{port or (443 if url.scheme == 'https' else 80)}"],
        "host": "backend",
    }
    skips = options.boolean("tls.insecureskipverify")
    if url.scheme == "https":
        pool["tls"] = {"verify": not skips}
    settings: dict[str, object] = {
        "pool": draft.add("pools", f"{name}/auth{SUFFIX}", pool),
        "path": (url.path or "/") + (f"?{url.query}" if url.query else ""),
    }
    if fields := options.words("authresponseheaders"):
        settings["copy_headers"] = fields
    if field := options.text("headerfield"):
        settings["user"] = field
    if page := options.text("authsigninurl"):
        settings["sign_in"] = page
    draft.route["forward_auth"] = in_a_row(draft.route.get("forward_auth"), settings)
