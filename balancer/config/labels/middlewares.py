"""Applies middlewares to the route of a router. Each type of middleware has a function here or in `*_middlewares`."""

import re
from collections.abc import Callable, Mapping
from typing import Final

from balancer.config.labels.access_middlewares import (
    basic_auth,
    forward_auth,
    in_flight_requests,
    ip_allow_list,
    rate_limit,
)
from balancer.config.labels.draft import Draft
from balancer.config.labels.header_middlewares import headers
from balancer.config.labels.options import LabelError, Options
from balancer.config.labels.path_middlewares import (
    add_prefix,
    replace_path,
    replace_path_regex,
    strip_prefix,
    strip_prefix_regex,
)
from balancer.config.labels.redirect_middlewares import redirect_regex, redirect_scheme
from balancer.config.model.compression import DEFAULT_TYPES
from balancer.config.schema.scalars import shown

CHAIN: Final = "chain"
_ATTEMPTS_MAX: Final = 10
_EVENTS: Final = "text/event-stream"
"""Traefik's documentation recommends to exclude this type from compression. This is not needed here, because the
balancer sends each event at once, even with compression.
"""


def _compress(draft: Draft, _name: str, options: Options) -> None:
    settings: dict[str, object] = {}
    options.ignore("defaultencoding")
    if encodings := options.words("encodings"):
        settings["algorithms"] = encodings
    if size := options.number("minresponsebodybytes"):
        settings["min_size"] = f"{size}B"
    if types := options.words("includedcontenttypes"):
        settings["types"] = types
    if excluded := [kind for kind in options.words("excludedcontenttypes") if kind != _EVENTS]:
        kept = [kind for kind in DEFAULT_TYPES if kind not in excluded]
        if len(kept) + len(excluded) != len(DEFAULT_TYPES) and any(
            re.fullmatch(re.escape(kind).replace(r"\*", ".*"), one) for kind in kept for one in excluded
        ):
            draft.omitted.append(
                "excludedcontenttypes cannot be used here, so nothing is compressed; write includedcontenttypes"
            )
            return
        settings["types"] = kept
    draft.set_first("compress", settings or "on")


def _buffering(draft: Draft, _name: str, options: Options) -> None:
    """Limit the size of request bodies. The other limits protect the memory of Traefik. The balancer streams bodies, so
    it does not need these limits.
    """
    options.ignore("memrequestbodybytes", "memresponsebodybytes", "maxresponsebodybytes")
    if size := options.number("maxrequestbodybytes"):
        draft.set_once("max_body", f"{size}B")


def _retry(draft: Draft, _name: str, options: Options) -> None:
    options.ignore("initialinterval", "maxrequestbodybytes")
    attempts = options.number("attempts")
    if attempts < 1:
        raise LabelError("retry has no attempts")
    if attempts > _ATTEMPTS_MAX:
        draft.omitted.append(f"retry makes at most {_ATTEMPTS_MAX} attempts")
    draft.retry = {"attempts": min(attempts, _ATTEMPTS_MAX)}
    if statuses := options.words("status"):
        draft.retry["when"] = ["connect_failure", "reset", "timeout", *statuses]
    if options.boolean("retrynonidempotentmethod"):
        draft.route["retry_non_idempotent"] = True


_TYPES: Final[Mapping[str, Callable[[Draft, str, Options], None]]] = {
    "addprefix": add_prefix,
    "basicauth": basic_auth,
    "buffering": _buffering,
    "compress": _compress,
    "forwardauth": forward_auth,
    "headers": headers,
    "inflightreq": in_flight_requests,
    "ipallowlist": ip_allow_list,
    "ipwhitelist": ip_allow_list,
    "ratelimit": rate_limit,
    "redirectregex": redirect_regex,
    "redirectscheme": redirect_scheme,
    "replacepath": replace_path,
    "replacepathregex": replace_path_regex,
    "retry": _retry,
    "stripprefix": strip_prefix,
    "stripprefixregex": strip_prefix_regex,
}


def apply(draft: Draft, name: str, settings: Mapping[str, str]) -> None:
    """Apply the middleware `name`, which must not be a chain."""
    kind, options = kind_of(name, settings)
    change = _TYPES.get(kind)
    if change is None:
        raise LabelError(f"middleware {shown(name)}: {kind} has no counterpart here; remove it if it is not needed")
    try:
        change(draft, name, options)
        options.finish()
    except LabelError as error:
        raise LabelError(f"middleware {shown(name)}: {error}") from None


def kind_of(name: str, settings: Mapping[str, str]) -> tuple[str, Options]:
    """Return the type of the middleware `name`, and its options."""
    kinds = {key.partition(".")[0] for key in settings}
    if len(kinds) != 1:
        raise LabelError(f"middleware {shown(name)} has several types: {', '.join(sorted(kinds))}; write one for each")
    (kind,) = kinds
    inner = {key.partition(".")[2]: value for key, value in settings.items() if "." in key}
    return kind, Options(inner)
