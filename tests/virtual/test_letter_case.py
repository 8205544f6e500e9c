"""A guard covers its paths in any case and with any last slash, and sites with capitals in their paths keep working."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.guarded_sites import APP, LOGIN, OFFICE, REFUSAL, arrival, at, text_of

PASSWORD: dict[str, Any] = {"basic_auth": {"users": ["ann:{PLAIN}ab12"]}, **APP}
LIMITED: dict[str, Any] = {"rate_limits": "few", **APP}
ADMIN = at(PASSWORD, path_prefix="/admin")


@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        ([ADMIN, APP], dict.fromkeys(("/ADMIN", "/aDmin/X?Y", "/%41dmin", "/ADMIN%2Fx", "//ADMIN", "/Admin;a"), 401)),
        ([ADMIN, APP], {"/x/../ADMIN": 401, "/x/..;/ADMIN": 400, "/ADMINS": 200, "/Shop/ADMIN": 200}),
        ([at(OFFICE, path=["/Admin", "/a/B"]), APP], {"/admin": 403, "/ADMIN": 403, "/A/b": 403, "/a/C": 200}),
        ([at(OFFICE, path_prefix="/été"), APP], {"/%C3%89T%C3%89/a": 403, "/%C3%89T%FF": 200}),
        ([at(REFUSAL, path_regex=r".*\.(sql|log)"), APP], {"/Dump.SQL": 403, "/Dump.SQLX": 200}),
        ([at(REFUSAL, path_regex=r".*/WEB-INF/\S*$"), APP], {"/A/web-inf/x": 403, "/a/Web-Inf/": 403, "/a/WEB": 200}),
        ([at(APP, **{"not": {"path_prefix": "/admin"}}), OFFICE], {"/ADMIN": 403, "/Shop": 200}),
        ([at(APP, **{"not": {"path_prefix": "/admin"}})], {"/ADMIN": 404, "/Shop": 200}),
        ([at(OFFICE, path="/admin/keys"), at(LIMITED, path_prefix="/admin"), APP], {"/ADMIN/KEYS": 403}),
        ([at(OFFICE, path_prefix="/shop/admin"), at(APP, path_prefix="/Shop")], {"/Shop/admin": 403, "/Shop/a": 200}),
        ([ADMIN, LIMITED], {"/ADMIN": 401}),
        ([ADMIN, OFFICE], {"/ADMIN": 400}),
        # Another case lifts nothing.
        ([at(LIMITED, path_prefix="/public"), PASSWORD], {"/PUBLIC": 401, "/public": 200}),
        # These sites tell paths apart by their case.
        ([ADMIN, at(APP, path_prefix="/Admin"), APP], {"/Admin/a": 200, "/admin": 401, "/ADMIN": 401}),
        ([at(APP, path_prefix="/Shop"), ADMIN, OFFICE], {"/Shop/A": 200, "/shop": 403}),
        ([at(APP, path_prefix="/admin/Logo"), ADMIN, APP], {"/admin/Logo": 200, "/admin/logo": 401}),
        ([at(REFUSAL, path_regex=".*", **{"not": {"path_prefix": "/Shop"}}), APP], {"/Shop/A": 200, "/shop": 403}),
        ([at({"redirect": "/About"}, path="/about"), at(REFUSAL, path_regex=r".*\.sql"), APP], {"/About": 200}),
        ([at(APP, path_regex="/s/[A-Z]+"), at(OFFICE, path_regex=r".*\.sql"), REFUSAL], {"/s/ABC": 200}),
        ([at(OFFICE, path_prefix="/admin", hosts="other.test"), at(APP, hosts=["a", "a.test"])], {"/ADMIN": 200}),
        ([at(OFFICE, path_prefix="/admin", methods="POST"), APP], {"/ADMIN": 200}),
        # A last slash is one more spelling.
        ([at(PASSWORD, path="/a"), APP], dict.fromkeys(("/a/", "/A/", "/a//", "/a%2F", "/a/;b", "/a/.", "/a/?b"), 401)),
        ([at(PASSWORD, path=["/a", "/b/"]), APP], {"/a/": 401, "/b": 401, "/B": 401, "/a/b": 200, "/": 200}),
        ([at(OFFICE, path_prefix="/Staff/"), APP], {"/Staff": 403, "/staff": 403, "/staffs": 200}),
        ([at(OFFICE, path_regex=r"^/(a|b)/\d+/.*$"), APP], {"/a/1": 403, "/B/2": 403, "/a": 200}),
        ([at(REFUSAL, path_regex=r".*\.sql"), APP], {"/a.sql/": 403, "/a.SQL/": 403, "/sql/": 200}),
        ([at(APP, **{"not": {"path": "/a"}}), OFFICE], {"/a/": 403, "/a/b": 200}),
        ([at(OFFICE, path="/a"), at(APP, path_prefix="/a/")], {"/a/": 403, "/a/b": 200}),
        ([at(APP, path="/healthz"), PASSWORD], {"/healthz": 200, "/healthz/": 401}),
        ([at(LIMITED, path="/a"), PASSWORD], {"/a/": 401}),
        ([at(PASSWORD, path_prefix="/a/"), OFFICE], {"/a": 401}),
        # These sites tell paths apart by their last slash.
        ([at(PASSWORD, path="/a"), at(APP, path="/a/")], {"/a/": 200}),
        ([at(PASSWORD, path_prefix="/a/"), at({"redirect": "/a/"}, path="/a"), APP], {"/a": 308}),
        ([at(REFUSAL, path_regex="^.*/$"), APP], {"/a": 200, "/a/": 403}),
        ([at(REFUSAL, path_regex=r"^.*\.php/.*$"), APP], {"/a.php": 200, "/a.php/b": 403}),
    ],
)
def test_a_guard_covers_each_case_of_its_paths(
    virtual: VirtualDaemon, routes: list[dict[str, Any]], expected: dict[str, int]
) -> None:
    virtual.start(text_of(*routes))
    assert {target: virtual.ask(target).status for target in expected} == expected
    for target in expected:
        found = virtual.admin("/api/v1/explain", "POST", {"method": "GET", "url": f"http://a.test:8080{target}"})
        assert (found["route"] or "-") == (virtual.logged(target=target)["route"] or "-"), target


@pytest.mark.parametrize(("more", "sent"), [({}, "/ADMIN/Bob?A"), ({"rewrite": {"strip_prefix": "/admin"}}, "/Bob?A")])
def test_a_client_that_passes_gets_its_page(virtual: VirtualDaemon, more: dict[str, Any], sent: str) -> None:
    virtual.start(text_of(at({**LOGIN, **more}, path_prefix="/admin"), APP, bypasses="r0"))
    assert arrival(virtual, "/ADMIN/Bob?A") == sent
    assert virtual.backend("10.0.0.2:80").requests[-1].all("x-forwarded-uri") == ["/admin/Bob?A"]


def test_a_backend_gets_the_last_slash_as_sent_unless_the_guard_lifts_another(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(at(OFFICE, path="/a"), APP))
    assert arrival(virtual, "/a/?b", source="10.1.1.1") == "/a/?b"
    virtual.reload(text_of(at(OFFICE, path="/a"), PASSWORD))
    assert arrival(virtual, "/a/?b", source="10.1.1.1") == "/a?b"


def test_a_rate_limit_moves_no_request_to_another_pool(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(at({**LIMITED, "pool": "login"}, path_prefix="/api/"), APP))
    assert arrival(virtual, "/api") == "/api"


def test_a_rate_limit_counts_each_case(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(at(LIMITED, path="/login"), APP))
    assert [virtual.ask(path).status for path in ("/login", "/Login", "/LOGIN", "/login/")] == [200, 200, 200, 429]


def test_a_file_keeps_its_name(virtual: VirtualDaemon, tmp_path: Path) -> None:
    (tmp_path / "www").mkdir()
    (tmp_path / "www/Report.PDF").write_text("figures")
    files = {"files": str(tmp_path / "www")}
    virtual.start(text_of(at({"allow": "10.0.0.0/8", **files}, path_regex=r".*\.pdf"), files))
    assert virtual.ask("/Report.PDF").status == 403
    assert virtual.ask("/Report.PDF", source="10.1.1.1").body == b"figures"


def test_an_unknown_method_does_not_pass_in_another_case(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(at(OFFICE, path_prefix="/admin", methods=["GET", "POST"]), APP))
    assert virtual.ask("/ADMIN", method="FOO").status == virtual.ask("/admin", method="FOO").status != 200
