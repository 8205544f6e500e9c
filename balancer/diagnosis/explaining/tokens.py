"""Describes `jwt` and `oidc`. Invariant: no token or cookie is verified or shown, and no provider is asked."""

from collections.abc import Sequence
from typing import Literal

from balancer.config import model
from balancer.config.guarded_paths.identity_headers import replaced_credentials
from balancer.config.model.claim_uses import named_claims
from balancer.config.model.tokens import COOKIE_MARK, token_logins
from balancer.diagnosis.explaining.case import Case
from balancer.diagnosis.explaining.explanation import Action, Gate
from balancer.diagnosis.explaining.reasons import meets
from balancer.routing.values import RequestValues, cookie


def token_gate(case: Case, logins: model.TokenLogins, request: RequestValues) -> Gate:
    """If the request may pass, this sets its user, and a placeholder for each claim."""
    has_token = logins.jwt is not None and _has_token(logins.jwt, request)
    login = logins.each[0] if has_token or logins.oidc is None else logins.oidc
    if isinstance(login, model.Jwt):
        text = "; or ".join(
            f"a valid token of {each.provider.issuer} for {' or '.join(each.audiences)} in {each.from_header}"
            + _rules(each)
            for each in login.per_issuer
        )
    else:
        has_token = COOKIE_MARK in request.get("header.cookie")
        text = f"a session from {login.provider.issuer}{_rules(login)}"
    if has_token or case.asked.user is not None:
        request.claims = {name: _placeholder(name) for name in named_claims(case.config)}
        request.user = (case.asked.user or "").encode() or _placeholder(login.user)
        return Gate(kind=kind_of(login), verdict="assumed", text=f"passes with {text}")
    if logins.oidc is not None:
        text += "; a browser that loads a page is redirected there with 302"
    return Gate(kind=kind_of(login), verdict="refuses", text=f"needs {text}; --user NAME shows the way after the login")


def _rules(login: model.TokenLogin) -> str:
    choices = {"email": login.emails or login.domains, login.groups_claim: login.groups}
    either = (" or " if login.admit == "either" else " and ").join(name for name, values in choices.items() if values)
    rules = ", ".join(filter(None, (*login.require, either)))
    return rules and f", with allowed claims: {rules}"


def kind_of(login: model.TokenLogin) -> Literal["jwt", "oidc"]:
    return "jwt" if isinstance(login, model.Jwt) else "oidc"


def _has_token(login: model.Jwt, request: RequestValues) -> bool:
    if field := request.get(f"header.{login.from_header}"):
        return login.from_header.lower() != "authorization" or field.lower().startswith(b"bearer ")
    return login.from_cookie is not None and bool(cookie(request.head, login.from_cookie.encode()))


def _placeholder(claim: str) -> bytes:
    return f"(the claim {claim})".encode()


def identity_edit(case: Case, route: model.Route) -> tuple[frozenset[str], bytes]:
    """Return the fields that clients cannot send on `route`, and the lines that its login adds."""
    logins = token_logins(case.listener, route) or model.TokenLogins()
    passed = [gate.kind for gate in case.found.gates if gate.verdict == "assumed"]
    fields = [field for login in logins.each if kind_of(login) in passed for field in login.headers.items()]
    lines = b"".join(b"\r\n%b: %b" % (name.encode(), _placeholder(claim)) for name, claim in dict(fields).items())
    return case.protection(route).identity_headers | replaced_credentials(case.listener, route), lines


def callback_or_logout(
    listener: model.Listener, routes: Sequence[model.Route], request: RequestValues
) -> Action | None:
    """Return the answer if the request is for a path of `oidc` itself."""
    path = request.head.target.partition(b"?")[0].decode("latin-1")
    logins = [(route, (token_logins(listener, route) or model.TokenLogins()).oidc) for route in routes]
    for route, login in logins:
        if login and login.callback_url and (login.callback_host.encode(), login.callback_path) == (request.host, path):
            return _own_answer(route, login, path)
    for route, login in logins:
        if login is None or path not in login.own_paths:
            if route.match.takes_whole_hosts and meets(route.match, request):
                break
            continue
        if meets(model.Match(hosts=route.match.hosts), request):
            return _own_answer(route, login, path)
    return None


def _own_answer(route: model.Route, login: model.Oidc, path: str) -> Action:
    deeds = {"login": "begins a login at", "callback": "completes a login at", "logout": "ends the session from"}
    what = deeds[login.own_paths[path]]
    text = f"`oidc` of the route {route.name} {what} {login.provider.issuer}"
    if login.own_paths[path] == "login":
        text += ", unless all routes of this host with that login refuse the client's network"
    return Action(kind="respond", text=text)
