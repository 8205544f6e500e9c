"""Caddyfiles: each documented directive has an entry, and each omission has a note with the reason."""

from pathlib import Path

import pytest

from balancer.migration.caddy.directives import BLOCKS, MATCHERS, OPTIONS, SITE
from tests.support.running.rows import failing
from tests.support.samples.imported import Result

_DOCUMENTED = (Path(__file__).parent / "documented.txt").read_text().partition("\n")[2].replace("\n  ", " ")
_TABLES = {**BLOCKS, "site": SITE, "options": OPTIONS, "matchers": MATCHERS}


def test_each_documented_directive_is_in_exactly_one_category_of_its_table() -> None:
    def check(line: str) -> None:
        block, _, names = line.partition(": ")
        table = _TABLES[block]
        parts = (table.translated, table.needless, table.missing, table.guards)
        assert {name: sum(name in part for part in parts) for name in names.split()} == dict.fromkeys(names.split(), 1)

    assert failing(check, _DOCUMENTED.splitlines()) == []


def test_needless_directives_are_named_with_their_reason(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("{\nadmin off\n}\n:80 {\nreverse_proxy a:1 {\nflush_interval -1\nunhealthy_status 5xx\n}\n}\n")
    assert made.imported.needless == {
        "responses are sent as they arrive": ["flush_interval"],
        "the balancer does the same by default": ["unhealthy_status"],
    }
    assert "always has an admin address" in made.remarks
    assert not made.omissions


@pytest.mark.parametrize(
    ("text", "note"),
    [
        ("{\nadmin :2019\n}\n:80 {\nrespond a\n}", "admin :2019: the admin address is written as `admin`"),
        ("{\ndynamic_dns\n}\n:80 {\nrespond a\n}", "dynamic_dns: the balancer has no plugins"),
        (":80 {\nreverse_proxy a:1 {\nunhealthy_status 404\n}\n}", "the statuses from 500 count as failures"),
        (":80 {\nrespond a\ntls {\npropagation_timeout 9m\n}\n}", "waits up to 5 minutes for the name servers"),
        (":80 {\nreverse_proxy a:1\nheader -Server {\nmatch status 500\n}\n}", "cannot depend on the response"),
        (":80 {\nfile_server\ntry_files {path} /a.html?p={path}\n}", "scripts get the query of the client"),
        (":80 {\nfile_server {\nstatus 404\n}\n}", "files have the status 200"),
        (":80 {\nreverse_proxy {\ndynamic docker\n}\n}", "name the backends in the pool, such as app:80"),
        (":80 {\nreverse_proxy a:80-81\n}", "the translated value has more than an address and a port"),
        (":80 {\nreverse_proxy a:1 {\ntransport http {\ntls_client_auth a\n}\n}\n}", "write it as `tls` of the pool"),
        (":80 {\n@a protocol http/2\nreverse_proxy @a a:1\nrespond a\n}", "this form of `protocol` has no counterpart"),
        (":80 {\nreverse_proxy a:1\nhandle_errors {\nrespond sorry\n}\n}", "write the pages as `error_pages`"),
    ],
)
def test_each_omission_has_a_note(whole, text: str, note: str) -> None:  # type: ignore[no-untyped-def]
    assert note in whole(text).omissions


@pytest.mark.parametrize(
    "text",
    [
        ":80 {\nreverse_proxy a:1 {\nsomething_new\n}\n}",
        ":80 {\nreverse_proxy a:1 {\n@no header X-Private *\nhandle_response @no {\nrespond 403\n}\n}\n}",
        "{\nservers {\nlistener_wrappers {\ngeofence\n}\n}\n}\n:80 {\nreverse_proxy a:1\n}",
        ":80 {\ntls {\nclient_auth {\nverifier x\n}\n}\nreverse_proxy a:1\n}",
    ],
)
def test_requests_to_a_part_with_an_unknown_access_rule_are_refused(whole, text: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(text)
    assert made.routes[0]["respond"]["status"] == "403"
    assert made.routes[1]["enabled"] == "false"


def test_the_order_of_directives_can_be_changed(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        "{\norder respond before handle\n}\n:80 {\nhandle /x {\nreverse_proxy a:1\n}\nrespond /x 403\n}"
    )
    assert not made.pools


def test_options_of_backends_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        """:80 {
            reverse_proxy a:8001 a:8002 a:8003 {
                lb_policy weighted_round_robin 5 1 0
                health_uri /up
                health_status 2xx
                health_passes 2
                health_body `{"up":true}`
                health_request_body ping
                trusted_proxies 10.0.0.0/8
                transport http {
                    dial_timeout 2s
                    tls_trust_pool file {
                        pem_file /ca.pem
                    }
                }
            }
        }"""
    )
    assert made.pools["a"] == {
        "backends": [
            {"address": "a:8001", "weight": "5"},
            {"address": "a:8002", "weight": "1"},
            {"address": "a:8003", "weight": "0"},
        ],
        "health_check": {
            "path": "/up",
            "expect_status": "200-299",
            "healthy_after": "2",
            "expect_text": '{"up":true}',
            "body": "ping",
            "method": "GET",
            "interval": "30s",
            "timeout": "5s",
            "unhealthy_after": "1",
        },
        "panic_threshold": "off",
        "tls": {"ca": "/ca.pem"},
        "host": "backend",
        "strategy": "weighted",
        "timeouts": {"connect": "2s"},
    }
    assert made.listeners["http"]["trusted_proxies"] == ["10.0.0.0/8"]


def test_conditions_can_have_several_values(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        ":80 {\n@bots {\nheader User-Agent *bot*\nheader User-Agent *spider*\n}\nrespond @bots 403\n"
        "@both query a=1 b=2 b=3\nrespond @both 404\nfile_server\n}"
    )
    matches = [route.get("match") for route in made.routes]
    assert {"any": [{"headers_regex": {"User-Agent": f".*{name}.*"}} for name in ("bot", "spider")]} in matches
    assert {"query": {"a": "1"}, "any": [{"query": {"b": "2"}}, {"query": {"b": "3"}}]} in matches


def test_a_variable_with_several_words_is_split_into_several_backends(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nreverse_proxy {$APPS}\n}", APPS="a:1 b:1")
    assert made.pools["a"]["backends"] == ["a:1", "b:1"]


@pytest.mark.parametrize(
    ("backend", "host"),
    [
        ("https://b.example", "backend"),
        ("b.example:443 {\ntransport http {\ntls\n}\n}", "backend"),
        ("https://b.example {\nheader_up Host {host}\n}", "keep"),
        ("b.example", "keep"),
    ],
)
def test_a_tls_backend_gets_its_own_name_as_the_host_header(whole, backend: str, host: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(f":80 {{\nreverse_proxy {backend}\n}}")
    assert made.pools["b.example"].get("host", "keep") == host


def test_parameters_of_scripts_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nroot * /srv\nphp_fastcgi php:9000 {\nenv APP_ENV prod\n}\nfile_server\n}")
    assert made.pools["php"]["fastcgi"] == {"root": "/srv", "params": {"APP_ENV": "prod"}}


def test_a_reverse_proxy_with_fastcgi_is_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(
        ":80 {\nroot * /srv\n@php path *.php\nreverse_proxy @php unix//run/php.sock {\ntransport fastcgi {\n"
        "split .php\n}\n}\nfile_server\n}"
    )
    assert made.pools["php"] == {"backends": ["unix:/run/php.sock"], "fastcgi": "/srv"}


def test_files_of_access_logs_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole(":80 {\nlog {\noutput file /var/log/a.log\n}\nreverse_proxy a:1\n}")
    assert made.listeners["http"]["access_log"] == "/var/log/a.log"


def test_trusted_proxies_are_imported(whole) -> None:  # type: ignore[no-untyped-def]
    text = "{\nservers {\nlistener_wrappers {\nproxy_protocol {\nallow 10.0.0.0/8\n}\ntls\n}\n"
    text += "%s\n}\n}\n:80 {\nrespond a\n}"
    made: Result = whole(text % "trusted_proxies static \\\n192.0.2.0/24")
    assert made.listeners["http"]["proxy_protocol"] == ["10.0.0.0/8"]
    assert made.listeners["http"]["trusted_proxies"] == ["192.0.2.0/24"]
    assert made.listeners["http"]["trusted_for"] == ["address", "scheme", "host"]
    plugin: Result = whole(text % "trusted_proxies cloudflare")
    assert "write the networks of the proxies as `trusted_proxies`" in plugin.omissions


def test_no_warning_is_given_for_unset_variables_in_omitted_parts(whole) -> None:  # type: ignore[no-untyped-def]
    made: Result = whole("{\nacme_dns x {$TOKEN}\n}\na.example.com {\nreverse_proxy {$APP}:1\n}\n")
    assert "APP is not set" in made.remarks
    assert "TOKEN" not in made.remarks
