"""The middleware `headers`: header fields, security fields of responses, and CORS."""

from itertools import takewhile
from typing import Final

from pydantic import ValidationError

from balancer.config.labels.draft import Draft
from balancer.config.labels.options import LabelError, Options
from balancer.config.labels.redirect_middlewares import to_https
from balancer.config.model.value_names import PLACEHOLDER
from balancer.config.schema.cors import Cors
from balancer.config.schema.scalars import shown

_TEXTS: Final = {
    "contentsecuritypolicy": "Content-Security-Policy",
    "contentsecuritypolicyreportonly": "Content-Security-Policy-Report-Only",
    "custombrowserxssvalue": "X-XSS-Protection",
    "customframeoptionsvalue": "X-Frame-Options",
    "featurepolicy": "Feature-Policy",
    "permissionspolicy": "Permissions-Policy",
    "publickey": "Public-Key-Pins",
    "referrerpolicy": "Referrer-Policy",
}
"""Options whose text becomes the value of a response field."""
_SWITCHES: Final = {
    "browserxssfilter": ("X-XSS-Protection", "1; mode=block"),
    "contenttypenosniff": ("X-Content-Type-Options", "nosniff"),
    "framedeny": ("X-Frame-Options", "DENY"),
}
"""Options that set a response field to a fixed value. An option in `_TEXTS` for the same field has priority."""
_PREFLIGHT: Final = {"methods": ["OPTIONS"], "headers": {"Origin": "*", "Access-Control-Request-Method": "*"}}
_AGE_MAX: Final = 86400  # no browser remembers a preflight request longer
_OF_CONNECTIONS: Final = ("connection", "upgrade", "keep-alive", "te", "transfer-encoding", "content-length")
_SIMPLE_METHODS: Final = ["GET", "HEAD", "POST"]
_SIMPLE_FIELDS: Final = ["Accept", "Accept-Language", "Content-Language"]


def headers(draft: Draft, name: str, options: Options) -> None:
    """Apply the middleware `headers`. An empty value removes a field.

    In Traefik, a response passes the last middleware first. So the first middleware in the list determines the final
    value of a response field.
    """
    if options.text("customrequestheaders") or options.text("customresponseheaders"):  # files can have empty ones
        raise LabelError("a custom header needs a name, as in customrequestheaders.X-Name=value")
    for field, value in options.below("customrequestheaders").items():
        _change(draft, "request", field, _as_text(value))
    response: dict[str, str] = {}
    for option, (field, value) in _SWITCHES.items():
        if options.boolean(option):
            response[field] = value
    for option, field in _TEXTS.items():
        if text := options.text(option):
            response[field] = _as_text(text)
    if seconds := options.number("stsseconds"):
        whole = "; includeSubDomains" if options.boolean("stsincludesubdomains") else ""
        preload = "; preload" if options.boolean("stspreload") else ""
        response["Strict-Transport-Security"] = f"max-age={seconds}{whole}{preload}"
    options.ignore("stsincludesubdomains", "stspreload", "forcestsheader")
    options.ignore("sslforcehost", "hostsproxyheaders")
    options.below("sslproxyheaders")
    response |= {field: _as_text(value) for field, value in options.below("customresponseheaders").items()}
    _cors(draft, options)
    changes = draft.route.get("headers", {}).get("response", {})
    known = [field.lower() for names in changes.values() for field in names]
    for field, value in response.items():
        if field.lower() not in known:
            _change(draft, "response", field, value)
    temporary, host = options.boolean("ssltemporaryredirect"), options.text("sslhost")
    if options.boolean("sslredirect"):
        to_https(draft, name, permanent=not temporary, host=host)
    if options.boolean("isdevelopment"):
        raise LabelError("isdevelopment switches other settings off; remove it")


def _change(draft: Draft, part: str, field: str, value: str) -> None:
    """Set or remove a field, in place of an earlier change of it."""
    if field.lower() in _OF_CONNECTIONS:
        draft.omitted.append(f"the header {field} is left out, because the balancer writes it itself")
        return
    changes = draft.route.get("headers", {}).get(part, {})
    if "set" in changes:
        changes["set"] = {name: text for name, text in changes["set"].items() if name.lower() != field.lower()}
    if value:
        draft.fields(part, "set")[field] = value
    else:
        draft.fields(part, "remove").append(field)


def _cors(draft: Draft, options: Options) -> None:
    """Apply the options for CORS. With any of them, Traefik answers all preflight requests itself."""
    varies = options.boolean("addvaryheader")  # the balancer sends Vary whenever it is needed
    credentials = options.boolean("accesscontrolallowcredentials")
    listed = options.words("accesscontrolalloworiginlist")
    origins = _usable(draft, "origins", listed)
    methods = _usable(draft, "methods", options.words("accesscontrolallowmethods"))
    fields = _usable(draft, "headers", options.words("accesscontrolallowheaders"))
    exposed = _usable(draft, "expose", options.words("accesscontrolexposeheaders"))
    if credentials:
        origins = _trusted_with_credentials(draft, origins)
        credentials = "*" not in origins
    age = min(options.number("accesscontrolmaxage"), _AGE_MAX)
    if origins:
        # An empty list allows everything here. In Traefik, it allows only what browsers send without asking.
        settings = {"origins": origins, "methods": methods or _SIMPLE_METHODS, "headers": fields or _SIMPLE_FIELDS}
        more = {"expose": exposed, "credentials": credentials, "max_age": age and f"{age}s"}
        draft.set_first("cors", settings | {key: value for key, value in more.items() if value})
    elif "cors" not in draft.route and (listed or varies or methods or fields or exposed or credentials or age):
        draft.answer(_PREFLIGHT, {"respond": {"status": 200}})  # it allows no origin, so browsers send no request
        if credentials:
            _change(draft, "response", "Access-Control-Allow-Credentials", "true")
        if exposed:
            _change(draft, "response", "Access-Control-Expose-Headers", ",".join(exposed))


def _usable(draft: Draft, key: str, words: list[str]) -> list[str]:
    """Return the words that `key` of `cors` accepts. Each word allows something, so leaving it out opens nothing."""
    usable = []
    for word in words:
        try:
            Cors.model_validate({"origins": "*", key: [word]})
        except ValidationError:
            draft.omitted.append(f"{shown(word)} is left out, because `{key}` of `cors` does not accept it")
        else:
            usable.append(word)
    return usable


def _trusted_with_credentials(draft: Draft, origins: list[str]) -> list[str]:
    """Traefik answers with the first origin that matches, and browsers refuse credentials beside `*`."""
    named = [origin for origin in takewhile("*".__ne__, origins) if not origin.startswith("*.")]
    if not named and "*" in origins:
        draft.omitted.append("CORS credentials are left out, because browsers refuse them for all origins (*)")
        return ["*"]
    for origin in origins:
        if origin not in named:
            draft.omitted.append(f"the CORS origin {shown(origin)} is left out, because it cannot have credentials")
    return named


def _as_text(value: str) -> str:
    """Escape braces, so that a text such as `{host}` is not treated as a placeholder."""
    return PLACEHOLDER.sub(lambda found: found[0] if found["literal"] else f"{{{found[0]}}}", value)
