"""Notes where a translated option, in a file or in a label, behaves differently from Traefik."""

import re
from collections.abc import Iterator
from typing import Final

from balancer.config.labels.definitions import option_name
from balancer.migration.plan import Loss, Place, Plan
from balancer.migration.traefik.files import TraefikFiles

_REMARKS: Final = {
    r"redirect(?:scheme|regex)\.|headers\.sslredirect=t": (
        "Redirects have the status 308 or 307. Traefik answers GET with 301 or 302, which mean the same for GET."
    ),
    r"redirectregex\.replacement=.*\$": (
        "`redirectRegex` sees the URL without its port, so groups do not bring a port into the target. Traefik serves "
        "a URL that is its own target. Here it can loop, so request one target of each such redirect as a test."
    ),
    r"headers\.sslredirect=t": "`sslRedirect` redirects as in Traefik 2. Traefik 3 ignores it.",
    r"ratelimit\.average": "Routers with the same `rateLimit` share its count. In Traefik, each has its own.",
    r"inflightreq\.amount": "Routers with the same `inFlightReq` share its count. In Traefik, each has its own.",
    r"loadbalancer\.sticky": "The cookie of `sticky` is always HttpOnly, and with https also Secure.",
    r"replacepath": "After `replacePath` and `replacePathRegex`, backends get no X-Replaced-Path.",
    r"(?:replacepath|stripprefix)regex\.regex=[^^]": "A path pattern without ^ may apply only to the start of paths.",
    r"loadbalancer\.healthcheck\.path": "Health checks count a redirect as healthy. Traefik follows it by default.",
    r"headers\.accesscontrolalloworiginlist=.*\*\.": "An origin with *. allows all subdomains, and in Traefik none.",
    r"proxyprotocol\.(?:trustedips|insecure=t)": "Peers in `proxy_protocol` must send its header, unlike in Traefik.",
}
_OMISSIONS: Final = {
    r"redirectregex\.regex=.*(?<!\(\?):(?:\(\?:|[(\[])*(?:\d|\\d)": (
        "the URL has no port here, so a pattern that needs one never redirects; remove the port from it"
    ),
    r"loadbalancer\.healthcheck\.unhealthyinterval": "it applies only while a backend's state changes",
    r"headers\.sslforcehost=t": "requests with https are not redirected to `sslHost`",
    r"retry\.initialinterval": "retries do not wait this long",
}
_OF_LABELS: Final = {
    r"buffering\.": "bodies are streamed, and only that of a request has a limit",
    r"loadbalancer\.passivehealthcheck\.": "`outlier_detection` applies with its defaults",
    r"stripprefix\.prefixes=.*[^/]$": "a prefix such as /app stays in longer names such as /appx",
    r"forwardauth\.addauthcookies": "clients get all cookies of the service",
}
"""The keys of these tables match the beginning of `option=value`, in lower case."""
_BY_PEER: Final = r"ip(?:allow|white)list\.sourcerange|rule=.*clientip\("
_LABEL: Final = re.compile(r"(?i)traefik\.http\.\w+\.([^.]+)\.(.+)")


def note_differences(found: TraefikFiles, main: str, plan: Plan) -> None:
    """Add the notes. `main` is the name of the Compose file, if there is one."""
    of_labels = list(_label_options(found, main)) if "containers" in plan.settings else []
    is_proxied = any("trusted_proxies" in each.settings for each in plan.listeners)
    for options, omissions in ((list(_file_options(found)), _OMISSIONS), (of_labels, _OMISSIONS | _OF_LABELS)):
        for pattern, remark in _REMARKS.items():
            if any(re.match(pattern, text) for _, text in options):
                plan.remark(remark)
        for pattern, advice in omissions.items():
            by_object = {place.text.partition(".")[0]: place for place, text in options if re.match(pattern, text)}
            for place in by_object.values():
                plan.omit(place, advice)
        for place, text in options:
            if is_proxied and re.match(_BY_PEER, text):
                plan.omit(place, "behind `trusted_proxies`, it tests the reported client, not the proxy", Loss.BROKEN)


def _file_options(found: TraefikFiles) -> Iterator[tuple[Place, str]]:
    for entry in (entry for entries in found.objects.values() for entry in entries.values()):
        for option, value in entry.settings.items():
            line = entry.lines.get(option, entry.place.line)
            yield Place(entry.place.file, line, f"{entry.place.text}.{option}"), f"{option}={value}".lower()


def _label_options(found: TraefikFiles, main: str) -> Iterator[tuple[Place, str]]:
    for label, value in (each for labels in found.service.labels.values() for each in labels.items()):
        if parts := _LABEL.fullmatch(label):
            option = option_name(parts[2].split("."))
            yield Place(main, value.line, f"{parts[1]}.{option}"), f"{option}={value.text}".lower()
