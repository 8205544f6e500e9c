"""No format of the access log writes a token or a cookie of a login."""

import pytest

from balancer.config import model
from balancer.protocols.http1.client_fields import Forwarder
from balancer.protocols.http1.host_fields import HostFields
from balancer.protocols.http1.request import RequestParser
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from balancer.routing.lookup_tables import LookupTables
from balancer.routing.values import RequestValues
from balancer.telemetry.chosen_log import ChosenLog
from tests.support.samples.logged_requests import logged_request
from tests.support.samples.requests import NoCertificate

HEAD = (
    b"GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2ln\r\n"
    b"Cookie: a=1; token=t; __Host-balancer-login-1f=s; b=2\r\n\r\n"
)
TOKENS = ("cookie.token", "header.authorization", "header.x-token")


@pytest.mark.parametrize(
    ("name", "tokens", "logged"),
    [
        ("header.AUTHORIZATION", TOKENS, "(hidden)"),
        ("header.X-Token", TOKENS, "-"),
        ("cookie.token", TOKENS, "(hidden)"),
        ("cookie.a", TOKENS, "1"),
        ("map.copy", TOKENS, "Bearer (hidden)"),
        ("header.Cookie", TOKENS, "a=1; token=(hidden); __Host-balancer-login-1f=(hidden); b=2"),
        ("header.Cookie", (), "a=1; token=t; __Host-balancer-login-1f=(hidden); b=2"),
        ("cookie.__Host-balancer-login-1f", (), "(hidden)"),
    ],
)
def test_only_the_secrets_are_hidden(name: str, tokens: tuple[str, ...], logged: str) -> None:
    listener = model.Listener(
        name="web", bind=(), access_log=model.AccessLog(format=f'"{{{name}}}"'), token_values=tokens
    )
    head = RequestParser(listener.limits, False).parse(HEAD)
    forwarder = Forwarder(
        peer="::1", hosts=HostFields(b"http", b"a"), proxies=TrustedProxies(()), forwarded=listener.forwarded
    )
    tables = LookupTables({"copy": model.LookupTable(of="{host}", default="{header.Authorization}")})
    values = RequestValues(head, forwarder.view(head), b"id", NoCertificate(), tables=tables)
    log = ChosenLog.of(listener)
    assert log is not None
    line = log.line(logged_request(head=head, values=values))
    assert line.decode() == f'"{logged}"\n'
