"""What clients, backends and operators are told about HTTP/3."""

import pytest

from balancer.admin.http3_listeners import Http3Listeners
from balancer.config.load import load
from balancer.config.model import Bind, HeaderEdits, Http3, Listener, ListenerLimits, RouteHeaders
from balancer.daemon.loading.file_checks import check_named_files
from balancer.daemon.workers.listening_sockets import ListeningSockets
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.protocols.http1.request import RequestParser
from balancer.proxy.plans.route_edits import announcement, edits_of
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.quic import libraries

FILE = b"""
listeners: {web: {bind: '0.0.0.0:443', http3: on, tls: {certificates: [{cert: a.pem, key: a.key}]}}}
routes: [{name: all, respond: {body: hello}}]
"""


@pytest.mark.parametrize(("remove", "expected"), [((), b'\r\nAlt-Svc: h3=":443"; ma=3600'), (("Alt-Svc",), b"")])
def test_ours_replaces_the_field_of_a_backend_unless_the_file_removes_it(
    monkeypatch: pytest.MonkeyPatch, remove: tuple[str, ...], expected: bytes
) -> None:
    monkeypatch.setattr(libraries, "missing", lambda: "")
    bind = Bind(host="0.0.0.0", port=443), Bind(host="::", port=443), Bind(path="/a")
    headers = RouteHeaders(response=HeaderEdits(remove=remove))
    edit = edits_of(Listener(name="web", bind=bind, http3=Http3(), headers=headers)).edit_response
    assert edit is not None
    assert edit(b'\r\nalt-svc: h3=":9000"') == expected


def test_without_the_libraries_only_the_operator_hears_of_http3(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(libraries, "missing", lambda: "install the packages")
    loaded = load(FILE, "f.yaml", {})
    assert announcement(loaded.config.listeners[0]) is None
    assert not ListeningSockets().plan(loaded.config).http3
    assert [each.warning for each in check_named_files(loaded) if "install the packages" in each.message] == [True]
    assert [each.kind for each in Http3Listeners(Aggregate(), 0.0).problems(loaded.config)] == ["http3_missing"]


def test_via_names_the_version() -> None:
    head = RequestParser(ListenerLimits(), True).parse_translated(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", 3)
    assert LoopMark(b"edge", via=True).lines(head) == b"\r\nVia: 3.0 edge"
