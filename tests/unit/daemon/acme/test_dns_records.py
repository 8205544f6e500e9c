"""The records of challenges at Cloudflare and Route 53. Both are local mocks of the documented APIs."""

import argparse
import json
import os
import re
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import dns.name
import lexicon.client
import pytest
import requests

from balancer.config.model.dns_providers import PROVIDERS
from balancer.daemon.acme.messages import DnsAccess
from balancer.daemon.acme.ordering import dns_lookups, dns_records
from balancer.daemon.acme.ordering.dns_records import Record, RecordError
from tests.support.network.certificates import authority, issued
from tests.support.network.dns_server import DnsServer

NAME = "_acme-challenge.home.site.test"
SECRET = "made/up+secret"
SETTINGS = {
    "cloudflare": {"auth_token": SECRET},
    "route53": {"auth_access_key": "AKIAMADEUP", "auth_access_secret": SECRET},
}
_find_providers = cache(lexicon.client._find_providers)  # each client would search the installed packages again
_ZONE = "<HostedZone><Id>/hostedzone/{}</Id><Name>site.test.</Name><Config><PrivateZone>{}</PrivateZone></Config>"


class Api(ThreadingHTTPServer):
    """Both APIs, with the zone site.test. `values` are the TXT records of NAME, which `dns` serves."""

    def __init__(self, dns: DnsServer) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.dns = dns
        self.values = ["other"]
        self.refuses = False

    def record(self, provider: str) -> Record:
        servers = (self.dns.address,)
        return Record(DnsAccess(provider, SETTINGS[provider], servers, servers, 0), f"{NAME}.", "value")

    def cloudflare(self, method: str, target: str, login: str, body: str) -> tuple[int, str]:
        path, query = urlsplit(target).path.removeprefix("/client/v4"), dict(parse_qsl(urlsplit(target).query))
        if login != f"Bearer {SECRET}" or (self.refuses and method != "GET"):
            return 403, json.dumps({"success": False, "errors": [{"code": 10000, "message": f"Denied: {SECRET}"}]})
        result: object = {}
        if path == "/zones":
            result = [{"id": "z0", "name": "other.test"}, {"id": "z1", "name": "site.test"}]
        elif (method, path) == ("POST", "/zones/z1/dns_records"):
            new = json.loads(body)
            self.values += [new["content"]] * ((new["type"], new["name"]) == ("TXT", NAME))
        elif (method, path) == ("GET", "/zones/z1/dns_records"):
            found = [each for each in self.values if query.get("content", each) == each and query["name"] == NAME]
            result = [{"id": each, "type": "TXT", "name": NAME, "ttl": 120, "content": each} for each in found]
        elif method == "DELETE":
            self.values.remove(path.removeprefix("/zones/z1/dns_records/"))
        return 200, json.dumps({"success": True, "result": result, "result_info": {"page": 1, "total_pages": 1}})

    def route53(self, method: str, target: str, login: str, body: str) -> tuple[int, str]:
        path = urlsplit(target).path.removeprefix("/2013-04-01").rstrip("/")
        if "Credential=AKIAMADEUP/" not in login or (self.refuses and method != "GET"):
            error = f"<Error><Code>AccessDenied</Code><Message>Denied: {SECRET}</Message></Error>"
            return 403, f"<ErrorResponse>{error}</ErrorResponse>"
        if path == "/hostedzonesbyname":
            zones = "".join(f"{_ZONE.format(*each)}</HostedZone>" for each in (("INNER", "true"), ("Z1", "false")))
            return 200, f"<Response><HostedZones>{zones}</HostedZones><IsTruncated>false</IsTruncated></Response>"
        if path != "/hostedzone/Z1/rrset":
            return 404, "<ErrorResponse><Error><Code>NoSuchHostedZone</Code></Error></ErrorResponse>"
        if method == "POST":
            if f"<Name>{NAME}.</Name>" in body:
                self.values = [] if "<Action>DELETE<" in body else re.findall(r'<Value>"(.*?)"</Value>', body)
            return 200, "<Response><ChangeInfo><Id>/change/C1</Id><Status>PENDING</Status></ChangeInfo></Response>"
        values = "".join(f'<ResourceRecord><Value>"{each}"</Value></ResourceRecord>' for each in self.values)
        found = f"<Name>{NAME}.</Name><Type>TXT</Type><TTL>60</TTL><ResourceRecords>{values}</ResourceRecords>"
        sets = f"<ResourceRecordSet>{found}</ResourceRecordSet>" * bool(values)
        return (
            200,
            f"<Response><ResourceRecordSets>{sets}</ResourceRecordSets><IsTruncated>false</IsTruncated></Response>",
        )


class _Handler(BaseHTTPRequestHandler):
    server: Api

    def answer(self) -> None:
        api = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        serve = api.cloudflare if self.path.startswith("/client/") else api.route53
        status, text = serve(self.command, self.path, self.headers.get("Authorization", ""), body)
        api.dns.records[f"{NAME}.", "TXT"] = [f'"{each}"' for each in api.values]
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST = do_DELETE = answer  # noqa: N815

    def log_message(self, *_: Any) -> None:
        """Keep standard error free, because the tests read it."""


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Api]:
    """The libraries reach only this mock, and look for no other credentials."""
    with DnsServer() as names, Api(names) as api:
        names.records["site.test.", "SOA"] = ["ns.site.test. admin.site.test. 1 60 60 60 5"]
        variables = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "no", "AWS_SECRET_ACCESS_KEY": "no"}
        variables |= dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"), str(tmp_path / "none"))
        variables |= {"AWS_ENDPOINT_URL_ROUTE_53": api.url, "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false"}
        variables["AWS_DEFAULT_REGION"] = "us-east-1"  # only the address of a mock needs a region
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        monkeypatch.delenv("AWS_PROFILE", raising=False)
        monkeypatch.setattr(lexicon.client, "_find_providers", _find_providers)
        send = requests.Session.send

        def to_mock(session: requests.Session, request: requests.PreparedRequest, **more: Any) -> requests.Response:
            assert str(request.url).startswith("https://api.cloudflare.com/")
            request.url = api.url + request.path_url
            return send(session, request, **more)

        monkeypatch.setattr(requests.Session, "send", to_mock)
        threading.Thread(target=api.serve_forever, args=(0.02,), daemon=True).start()
        yield api
        api.shutdown()


@pytest.mark.parametrize("others", [[], ["other"]])
@pytest.mark.parametrize("provider", SETTINGS)
def test_a_record_is_created_and_removed_and_others_stay(api: Api, provider: str, others: list[str]) -> None:
    api.values = list(others)
    record = api.record(provider)
    record.create()
    assert api.values == [*others, "value"]
    assert (f"{NAME}.", "TXT") in api.dns.asked
    record.remove()
    assert api.values == others


@pytest.mark.parametrize("provider", SETTINGS)
def test_a_refusal_is_reported_without_the_secret(api: Api, provider: str, capfd: pytest.CaptureFixture[str]) -> None:
    first, second = api.record(provider), api.record(provider)
    first.create()
    api.refuses = True
    for action, step in (("create", second.create), ("remove", first.remove)):
        with pytest.raises(RecordError, match=rf"{provider} did not {action} .*Denied: \(secret\)") as refused:
            step()
        assert SECRET not in str(refused.value)
    second.remove()
    assert SECRET not in "".join(capfd.readouterr())


@pytest.mark.parametrize("provider", SETTINGS)
def test_providers_are_verified_with_the_cas_of_the_system(
    api: Api, provider: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair, context = issued("127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    monkeypatch.setattr(api, "get_request", lambda: (context.wrap_socket(api.socket.accept()[0], True), ("", 0)))
    api.url = api.url.replace("http:", "https:")
    monkeypatch.setenv("AWS_ENDPOINT_URL_ROUTE_53", api.url)
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    for name in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "AWS_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(RecordError, match="certificate verify failed"):
        api.record(provider).create()
    monkeypatch.setenv("SSL_CERT_FILE", str(authority().cert_path))
    api.record(provider).create()
    assert api.values == ["other", "value"]
    assert "REQUESTS_CA_BUNDLE" not in os.environ  # a later `dns_program` would inherit it


def test_a_provider_that_hangs_is_interrupted(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    import_module("lexicon.client")  # the signal must not interrupt an import
    import_module("lexicon._private.providers.cloudflare")
    monkeypatch.setattr(dns_records, "CALL_WITHIN", 0.3)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api.url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        record = api.record("cloudflare")
        for step in (record.create, record.remove):  # the record may exist, so a failed removal counts
            with pytest.raises(RecordError, match=r"no answer within 0\.3 s"):
                step()


def test_the_time_limit_holds_if_its_first_exception_is_lost() -> None:
    never = threading.Event()
    with pytest.raises(dns_records._Overdue), dns_records._time_limit(0.01):
        with suppress(dns_records._Overdue):
            never.wait(60)
        never.wait(60)


def test_only_name_servers_that_deny_the_record_fail_the_order(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_lookups, "VISIBLE_WITHIN", 0)
    monkeypatch.setattr(dns_lookups, "_has", lambda *_: None)
    api.record("cloudflare").create()
    monkeypatch.setattr(dns_lookups, "_has", lambda *_: False)
    with pytest.raises(RecordError, match=r"the name server 127\.0\.0\.1 does not have it"):
        api.record("cloudflare").create()


def test_the_name_servers_of_a_zone_are_found(api: Api) -> None:
    api.dns.records["site.test.", "NS"] = ["a.site.test.", "b.site.test.", "gone.site.test."]
    api.dns.records |= {("a.site.test.", "A"): ["192.0.2.1"], ("b.site.test.", "AAAA"): ["2001:db8::1"]}
    found = dns_lookups.servers_of(dns.name.from_text("site.test"), dns_lookups.resolver_at([api.dns.address]))
    assert sorted(found) == [("192.0.2.1", 53), ("2001:db8::1", 53)]


def test_a_missing_zone_is_reported(api: Api) -> None:
    api.dns.records.clear()
    with pytest.raises(RecordError, match="was not found"):
        api.record("cloudflare")


def test_the_library_knows_each_setting() -> None:
    for name in PROVIDERS.keys() - {"rfc2136"}:
        parser = argparse.ArgumentParser()
        import_module(f"lexicon._private.providers.{name}").Provider.configure_parser(parser)
        assert set(PROVIDERS[name].names) - {"credentials"} <= vars(parser.parse_args([])).keys(), name
