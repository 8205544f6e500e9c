"""The DNS providers of Caddy and Traefik."""

from pathlib import Path

import pytest

from balancer.config.model.dns_providers import PROVIDERS
from tests.support.samples.imported import Result, imported

COMPOSE = """
services:
  proxy:
    image: traefik:v3
    command:
      - --entrypoints.https.address=:443
      - --entrypoints.https.http.tls.certresolver=le
      - --entrypoints.https.http.tls.domains[0].main=*.example.com
      - --providers.docker.exposedbydefault=false
      - --certificatesresolvers.le.acme.dnschallenge.provider={provider}
      - --certificatesresolvers.le.acme.dnschallenge.resolvers=1.1.1.1:53,dns.example:53
      - --certificatesresolvers.le.acme.dnschallenge.delaybeforecheck=90
    environment: [{variables}]
    secrets: [token]
secrets: {{token: {{file: /etc/secrets/token}}}}
"""


def caddy(lines: str, folder: Path) -> Result:
    return imported(f"*.example.com {{\ntls {{\n{lines}\n}}\nrespond a\n}}\n", folder, "Caddyfile", TOKEN="hunter2")


def traefik(provider: str, variables: str, folder: Path) -> Result:
    return imported(COMPOSE.format(provider=provider, variables=variables), folder, "compose.yaml", TOKEN="hunter2")


def acme(made: Result) -> dict[str, dict[str, object]]:
    assert "hunter2" not in made.text + made.omissions + made.remarks
    return made.listeners["https"]["tls"]["acme"]  # type: ignore[no-any-return]


@pytest.mark.parametrize(
    ("lines", "settings"),
    [
        ("dns cloudflare {$TOKEN}", {"auth_token": {"env": "TOKEN"}}),
        ("dns cloudflare hunter2", {"auth_token": {"env": "CF_DNS_API_TOKEN"}}),
        ("dns cloudflare {\napi_token {file./run/token}\n}", {"auth_token": {"file": "/run/token"}}),
        ("dns digitalocean {\napi_token {env.TOKEN}\n}", {"auth_token": {"env": "TOKEN"}}),
        (
            "dns route53 {\nregion us-east-1\nhosted_zone_id Z1\naccess_key_id A\nsecret_access_key {env.TOKEN}\n}",
            {"auth_access_key": "A", "auth_access_secret": {"env": "TOKEN"}, "zone_id": "Z1"},
        ),
        (
            "dns rfc2136 {\nkey_name k\nkey_alg hmac-sha512\nkey hunter2\nserver ns:53\n}",
            {"server": "ns:53", "key_name": "k", "key_algorithm": "hmac-sha512", "key": {"env": "RFC2136_TSIG_SECRET"}},
        ),
    ],
)
def test_the_settings_of_caddy_are_imported_without_secrets(tmp_path: Path, lines: str, settings: object) -> None:
    made = caddy(f"{lines}\nresolvers 1.1.1.1\npropagation_delay 2m", tmp_path)
    expected = {"name": lines.split()[1], "settings": settings, "resolvers": ["1.1.1.1"], "delay": "2m"}
    assert (acme(made)["dns_provider"], made.omissions) == (expected, "")


@pytest.mark.parametrize(
    ("provider", "variables", "settings"),
    [
        ("cloudflare", "CF_API_EMAIL=a@b.c, CF_DNS_API_TOKEN=hunter2", {"auth_token": {"env": "CF_DNS_API_TOKEN"}}),
        ("cloudflare", "CF_DNS_API_TOKEN_FILE=/run/secrets/token", {"auth_token": {"file": "/etc/secrets/token"}}),
        (
            "cloudflare",
            "CF_API_EMAIL=a@b.c, 'CF_API_KEY=${TOKEN}'",
            {"auth_token": {"env": "CF_API_KEY"}, "auth_username": "a@b.c"},
        ),
        (
            "cloudflare",
            "CF_API_EMAIL=a@b.c, CF_API_KEY=hunter2, CF_DNS_API_TOKEN=hunter2",
            {"auth_token": {"env": "CF_API_KEY"}, "auth_username": "a@b.c"},
        ),
        ("desec", "DESEC_TOKEN=hunter2, DESEC_TOKEN_FILE=/run/secrets/token", {"auth_token": {"env": "DESEC_TOKEN"}}),
        (
            "dnsupdate",
            "DNSUPDATE_NAMESERVER=ns, DNSUPDATE_TSIG_KEY=k, DNSUPDATE_TSIG_SECRET",
            {"server": "ns", "key_name": "k", "key_algorithm": "hmac-sha1", "key": {"env": "DNSUPDATE_TSIG_SECRET"}},
        ),
        (
            "rfc2136",
            "RFC2136_NAMESERVER=ns, RFC2136_TSIG_KEY=k, RFC2136_TSIG_SECRET, RFC2136_TSIG_ALGORITHM=hmac-sha256.",
            {"server": "ns", "key_name": "k", "key_algorithm": "hmac-sha256", "key": {"env": "RFC2136_TSIG_SECRET"}},
        ),
    ],
)
def test_the_variables_of_lego_are_imported_without_secrets(
    tmp_path: Path, provider: str, variables: str, settings: object
) -> None:
    made = traefik(provider, variables, tmp_path)
    name = provider.replace("dnsupdate", "rfc2136")
    expected = {"name": name, "settings": settings, "resolvers": ["1.1.1.1:53"], "delay": "90s"}
    assert acme(made)["dns_provider"] == expected
    assert "dns.example:53 is left out" in made.text


@pytest.mark.parametrize(
    ("provider", "variable"), [("rfc2136", "RFC2136_TSIG_FILE"), ("route53", "AWS_PROFILE"), ("ovh", "OVH_CLIENT_ID")]
)
def test_a_note_names_other_logins_of_lego(tmp_path: Path, provider: str, variable: str) -> None:
    assert f"has no setting for {variable}" in traefik(provider, f"{variable}=a", tmp_path).text


def test_only_options_of_caddy_that_matter_get_a_note(tmp_path: Path) -> None:
    made = caddy("dns route53 {\nwait_for_route53_sync true\nroute53_max_wait 1m\nprofile a\n}", tmp_path)
    assert (made.text.count("has no setting for"), "has no setting for `profile`" in made.text) == (1, True)


def test_each_provider_is_imported_with_the_variables_that_it_needs(tmp_path: Path) -> None:
    for name in PROVIDERS:
        for made in (caddy(f"dns {name}", tmp_path), traefik(name, "", tmp_path)):
            assert acme(made)["dns_provider"]["name"] == name
            assert "start the balancer with" in made.text


def test_another_provider_needs_a_program(tmp_path: Path) -> None:
    for made in (caddy("dns gandi {$TOKEN}", tmp_path), traefik("gandi", "", tmp_path)):
        assert acme(made)["dns_program"] == "/usr/local/bin/gandi-record"
