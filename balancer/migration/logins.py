"""Logins, for the readers of all products.

The import converts a login only if the balancer checks it in the same way as the original. Otherwise, its part of the
site stays closed.
"""

from collections.abc import Mapping
from typing import Any, Final

from balancer.config.checks.foreign_variables import with_decoded_parameters
from balancer.migration.plan import ACCESS, Listener, Loss, Match, Place, Plan, Rule
from balancer.migration.units import present

NO_CERTIFICATE: Final = Match(excluded=[Match(values={"{tls.verify}": "SUCCESS"})])
"""Matches clients without a certificate. It is needed if only some sites of a listener require certificates."""
ONE_AUTHORITY: Final = "a listener has one `client_ca`"
COUNTS_ALL: Final = "its rate limit also counts requests that the login refuses"
_URLS: Final = ("{scheme}://{host}{target}", "{scheme}://{header.Host}{target}")
_SENT: Final = {
    **dict.fromkeys(("x-original-method", "x-forwarded-method"), ("{method}",)),
    "x-forwarded-uri": ("{target}",),
    "x-original-url": _URLS,
    "x-real-ip": ("{client}",),
}
"""The header fields that a login service always gets from the balancer, with their values."""


class UnsupportedLoginError(Exception):
    """A part of a login has no exact counterpart. The message tells the user the reason."""


def closed(plan: Plan, place: Place, reason: object, body: str = "") -> dict[str, Any]:
    """Return an action that answers with 403, and note the reason."""
    plan.omit(place, f"{reason}, so this part answers with 403 and stays closed", Loss.CLOSED)
    return {"respond": {"status": 403, **present(body=body)}}


def refusal(match: Match, place: Place, reason: object, plan: Plan, body: str = "") -> Rule:
    """Return a rule that answers requests with 403 until the user decides, and note the reason."""
    return Rule(match, closed(plan, place, reason, body), place=place, needs_login=True)


def close(listener: Listener, place: Place, reason: object, plan: Plan) -> None:
    if listener.settings.keys() & {"tcp", "udp"}:
        plan.omit(place, f"{reason}, so the listener accepts no clients", Loss.CLOSED)
        listener.settings.pop("allow", None)
        listener.settings["deny"] = ["all"]
    else:
        listener.rules.insert(0, refusal(Match(), place, reason, plan))


def service_headers(fields: Mapping[str, str]) -> dict[str, Any]:
    """Return the key `headers` for `forward_auth`. A field whose new value is "" is removed."""
    fields = {name: value for name, value in fields.items() if value not in _SENT.get(name.lower(), ())}
    removed = [name for name, value in fields.items() if not value]
    return present(headers=present(set={name: value for name, value in fields.items() if value}, remove=removed))


def with_url(text: str) -> str:
    """Convert a login page's address for `sign_in`. The requested URL inside this address becomes `{url}`."""
    for url in _URLS:
        text = text.replace(url, "{url}")
    return with_decoded_parameters(text)  # `sign_in` escapes its values itself


def combined(one: Mapping[str, Any], other: Mapping[str, Any]) -> dict[str, Any] | None:
    """Combine the access settings of two routes. Return None if a single route cannot have both."""
    mine, theirs = ({key: each[key] for key in ACCESS if key in each} for each in (one, other))
    if not mine or not theirs or mine == theirs:
        return {**mine, **theirs}
    kinds = [{"allow" if key == "deny" else key for key in each} for each in (mine, theirs)]
    return None if kinds[0] & kinds[1] or "satisfy" in kinds[0] | kinds[1] else {**mine, **theirs}
