"""Questions to the DNS servers that the configuration names. Here, this is a server on this machine."""

from collections.abc import Iterator

import dns.rcode
import pytest

from balancer.config.schema.addresses import name_server
from balancer.daemon.sources.names import dns_queries
from balancer.daemon.sources.names.dns_queries import look_up_host, look_up_service
from balancer.daemon.sources.names.known_name import Answer
from tests.support.network.dns_server import DnsServer

SERVICE = "_http._tcp.app.test."


@pytest.fixture
def server() -> Iterator[DnsServer]:
    with DnsServer() as server:
        yield server


def test_the_records_of_a_service_and_the_addresses_of_its_hosts_are_found(server: DnsServer) -> None:
    server.records = {
        (SERVICE, "SRV"): ["10 3 8080 a.test.", "20 1 8081 B.test."],
        ("a.test.", "A"): ["10.0.0.1", "10.0.0.2"],
        ("a.test.", "AAAA"): ["fd00::1"],
    }
    assert sorted(look_up_service(SERVICE, [server.address]).found) == ["10 3 8080 a.test.", "20 1 8081 B.test."]
    assert set(look_up_host("a.test.", [server.address]).found) == {"10.0.0.1", "10.0.0.2", "fd00::1"}


def test_a_service_that_does_not_exist_has_no_servers(server: DnsServer) -> None:
    answers = [look_up_service(SERVICE, [server.address])]
    server.records = {(SERVICE, "TXT"): ["x"]}
    answers.append(look_up_service(SERVICE, [server.address]))
    server.records = {(SERVICE, "SRV"): ["0 0 0 ."]}
    answers.append(look_up_service(SERVICE, [server.address]))
    assert [(answer.found, answer.failed) for answer in answers] == [((), False)] * 3
    assert all(answer.error for answer in answers)
    assert not look_up_host("nosuch.test.", [server.address]).failed


@pytest.mark.parametrize("rcode", [dns.rcode.SERVFAIL, dns.rcode.REFUSED])
def test_an_error_of_the_dns_server_counts_as_a_failed_lookup(server: DnsServer, rcode: dns.rcode.Rcode) -> None:
    server.rcode = rcode
    assert look_up_service(SERVICE, [server.address]).failed
    assert look_up_host("a.test.", [server.address]).failed


def test_a_silent_dns_server_counts_as_a_failed_lookup(server: DnsServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_queries, "LIFETIME", 0.1)
    server.silent = True
    answer = look_up_service(SERVICE, [server.address])
    assert (answer.found, answer.failed) == ((), True)


def test_the_second_dns_server_is_asked_if_the_first_one_fails(server: DnsServer) -> None:
    server.records = {(SERVICE, "SRV"): ["0 1 80 a.test."]}
    with DnsServer() as broken:
        broken.rcode = dns.rcode.SERVFAIL
        assert look_up_service(SERVICE, [broken.address, server.address]) == Answer(("0 1 80 a.test.",))


@pytest.mark.parametrize("server", ["10.0.0.2", "127.0.0.1:8600", "::1", "[::1]", "[::1]:54", "2001:db8::53"])
def test_a_server_is_split_as_the_schema_splits_it(server: str) -> None:
    assert dns_queries.host_and_port(server) == name_server(server)
