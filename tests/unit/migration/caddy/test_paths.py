"""Caddyfiles: changed paths, the conditions after them, and redirects."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result


@pytest.mark.parametrize(
    ("change", "rewrite"),
    [
        ("rewrite * /v1{uri}", {"strip_prefix": "/", "replace_prefix": "/v1"}),
        ("uri path_regexp ^(.*)$ /v1$1", {"strip_prefix": "/", "replace_prefix": "/v1"}),
        ("uri path_regexp ^/a/(.*)$ /b/$1", {"strip_prefix": "/a", "replace_prefix": "/b"}),
        ("uri strip_prefix /a", {"strip_prefix": "/a"}),
    ],
)
def test_removed_and_replaced_prefixes_are_imported(site, change: str, rewrite: object) -> None:  # type: ignore[no-untyped-def]
    assert site(f"{change}\nreverse_proxy a:1").routes[0]["rewrite"] == rewrite
    inside: Result = site(f"reverse_proxy a:1 {{\n{change}\n}}") if change.startswith("rewrite") else site("respond a")
    assert inside.routes[0].get("rewrite", rewrite) == rewrite


def test_a_block_for_one_path_is_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("handle /ws {\nrewrite * /\nreverse_proxy a:1\n}")
    assert made.routes[0]["match"] == {"path": "/ws"}
    assert made.routes[0]["rewrite"] == {"strip_prefix": "/ws"}


def test_a_prefix_can_be_removed_and_another_one_added(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("handle_path /v1/* {\nrewrite * /api{uri}\nreverse_proxy a:1\n}")
    assert made.routes[0]["rewrite"] == {"strip_prefix": "/v1", "replace_prefix": "/api"}


@pytest.mark.parametrize("change", ["rewrite * /{host}", "uri replace a b", "uri path_regexp /{2,} /"])
def test_a_route_with_an_impossible_change_of_the_path_answers_403(site, change: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"{change}\nreverse_proxy a:1")
    assert made.routes[0]["respond"]["status"] == "403"
    assert "only prefixes of paths can be replaced" in made.omissions


@pytest.mark.parametrize(
    ("text", "closed"),
    [
        ("handle_path /app/* {\nrespond /admin/* 403\nreverse_proxy a:1\n}", {"path_regex": "(?i)/app/admin/.*"}),
        ("handle_path /app/* {\n@php path *.php\nrespond @php 403\nreverse_proxy a:1\n}", None),
        (
            "route {\nuri strip_prefix /app\nrespond /admin/* 403\nreverse_proxy a:1\n}",
            {"path_regex": "(?i)/app/admin/.*"},
        ),
        ("uri replace /docs/ /help/\nrespond /docs 403\nreverse_proxy a:1", {"path_regex": "(?i)^/docs$"}),
        ("rewrite /old /admin/x\nrespond /admin/* 403\nreverse_proxy a:1", {"path_regex": "(?i)/admin/.*"}),
        ("rewrite * /api{uri}\nrespond /api/admin/* 403\nreverse_proxy a:1", {"path_regex": "(?i)/admin/.*"}),
    ],
)
def test_conditions_after_a_rewrite_are_compared_with_the_new_path(site, text: str, closed: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(text)
    pattern = {"path_regex": r"(?i)/app(?:.*\.php)", "values_regex": {"{path}": "(?i)/app/.*"}}
    assert (closed or pattern) in [route["match"] for route in made.routes if "respond" in route]


def test_the_try_files_directive_is_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * /srv\ntry_files {path} {path}/ /index.html?{query}\nfile_server")
    assert made.routes[0]["files"] == {"root": "/srv", "fallback_file": "/index.html"}
    assert not made.omissions
    pages: Result = site("root * /srv\ntry_files {path} {path}.html\nfile_server")
    assert pages.routes[0]["files"] == {"root": "/srv", "default_extension": ".html"}
    others: Result = site("root * /srv\ntry_files {path} {path}.txt {path}.html old/{path}\nfile_server")
    assert "{path}.html is not tried" in others.omissions
    assert "old/{path} is not tried" in others.omissions


def test_a_folder_counts_as_a_missing_file_unless_try_files_lists_folders(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * /srv\ntry_files {path} /index.html\nfile_server")
    assert made.routes[0]["files"] == {"root": "/srv", "fallback_file": "/index.html", "index": []}


def test_a_rewrite_to_one_file_serves_only_that_file(site) -> None:  # type: ignore[no-untyped-def]
    """Other files in the folder may be private, for example during an outage."""
    made: Result = site("root * /srv\nrewrite * /sorry.html\nfile_server")
    assert made.routes[0]["files"]["fallback_file"] == "/sorry.html"
    assert made.routes[0]["rewrite"] == {"strip_prefix": "/", "replace_prefix": "/sorry.html"}
    proxied: Result = site("rewrite /old/* /sorry.html\nreverse_proxy a:1")
    assert proxied.routes[0]["rewrite"] == {"to": "/sorry.html"}


def test_the_folder_of_certbot_stays_reachable_beside_a_redirect(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "http://:80 {\nhandle /.well-known/acme-challenge/* {\nroot * /srv/acme\nfile_server\n}\n"
        "handle {\nredir https://{host}{uri} 308\n}\n}\nhttps://:443 {\ntls /a.pem /a.key\nreverse_proxy a:1\n}\n"
    )
    assert made.listeners["http"]["redirect_to_https"] == "true"
    assert made.listeners["http"]["routes"] == ["well-known-acme-challenge"]
    assert made.route("well-known-acme-challenge")["files"] == {"root": "/srv/acme"}


@pytest.mark.parametrize(
    "redirect",
    [
        "redir https://{labels.1}.{labels.0}{uri} 301",
        "@www header_regexp www Host ^www\\.(.*)$\nredir @www https://{re.www.1}{uri}",
    ],
)
def test_redirects_with_a_part_of_the_host_are_reported(whole, redirect: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f"http://www.a.example, http://b.example {{\n{redirect}\nrespond a\n}}")
    assert made.routes[0]["respond"] == {"status": "503"}
    assert "is unknown; write a redirect for each value" in made.omissions


def test_an_import_can_use_a_folder_from_a_variable(whole, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    (tmp_path / "sites").mkdir()
    (tmp_path / "sites/a").write_text("http://a.example {\nreverse_proxy a:1\n}\n")
    assert whole(f"import {{$SITES:{tmp_path}/sites}}/*\n").routes[0]["pool"] == "a"


def test_a_site_below_a_path_is_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "http://a.example {\nreverse_proxy a:1\n}\nhttp://a.example/admin/* {\nrespond 403\n}\n"
        "http://*.example {\nreverse_proxy w:1\n}\n"
    )
    assert made.routes[0]["match"] == {"hosts": ["a.example"], "path_regex": "(?i)/admin/.*"}
    assert [route.get("pool") for route in made.routes] == [None, "a", "w"]


def test_a_script_can_be_the_fallback_for_missing_files(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        "root * /srv\n@php path *.php\nphp_fastcgi @php php:9000\n"
        "try_files {path} {path}/ /index.php?{query}\nfile_server"
    )
    files = made.routes[-1]["files"]
    assert (files["fallback_file"], files["php"]) == ("/index.php", "php")
    without: Result = site("root * /srv\ntry_files {path} /index.php\nfile_server")
    assert without.routes[0]["files"] == {"root": "/srv"}
    assert "no directive runs /index.php" in without.omissions


@pytest.mark.parametrize(
    "text",
    [
        "@static file\nhandle @static {\nfile_server\n}\nhandle {\nreverse_proxy a:1\n}",
        "@app not file\nreverse_proxy @app a:1\nfile_server",
    ],
)
def test_files_are_served_before_the_application(site, text: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"root * /srv\n{text}")
    assert [(route["files"], route["pool"]) for route in made.routes] == [({"root": "/srv", "index": []}, "a")]
    assert not made.omissions


def test_single_page_applications_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("root * /srv\n@spa not file {path}\nrewrite @spa /index.html\nfile_server")
    assert made.routes[0]["files"] == {"root": "/srv", "fallback_file": "/index.html", "index": []}


def test_changes_after_a_removed_prefix_apply_to_the_new_path(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("handle_path /v1/* {\nuri replace /docs/ /help/\nreverse_proxy a:1\n}\n")
    rewrites = [(route["match"], route["rewrite"]) for route in made.routes]
    assert rewrites == [
        ({"path_prefix": "/v1/docs/"}, {"strip_prefix": "/v1/docs", "replace_prefix": "/help"}),
        ({"path_prefix": "/v1/"}, {"strip_prefix": "/v1"}),
    ]


def test_a_redirect_below_a_prefix_is_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("handle_path /old* {\nredir https://new.example{uri}\n}\nreverse_proxy a:1\n")
    assert made.routes[0]["match"] == {"path_regex": "/old(/.*)"}
    assert "/old itself is not redirected; add it" in made.omissions


def test_uri_replace_is_imported_as_a_replacement_of_the_path_prefix(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("uri replace /docs/ /help/\nreverse_proxy a:1\n")
    assert made.routes[0]["rewrite"] == {"strip_prefix": "/docs", "replace_prefix": "/help"}
    assert "only the beginning of paths is replaced" in made.omissions


def test_an_added_query_is_reported_as_an_omission(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("rewrite * {path}?lang=en&{query}\nreverse_proxy a:1")
    assert made.routes[0]["pool"] == "a"
    assert "backends get the path and the query of the client" in made.omissions


@pytest.mark.parametrize(
    ("text", "listing"),
    [
        ("file_server browse", "on"),
        ("file_server {\nbrowse\nhide *.log /srv/a/key.txt /srv/drafts/*\n}", {"hide": ["*.log", "key.txt", "drafts"]}),
        ("root * .\nfile_server browse", {"hide": ["Caddyfile"]}),
        ("try_files {path} /index.html\nfile_server browse", None),
    ],
)
def test_listings_show_no_more_than_those_of_caddy(site, text: str, listing: object) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(text)
    assert made.routes[-1]["files"].get("listing") == listing
    assert "browse" not in made.omissions


def test_the_template_of_a_listing_gets_a_note(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("file_server {\nbrowse page.html\n}")
    assert made.routes[0]["files"]["listing"] == "on"
    assert "listings have no template" in made.omissions
