"""The settings of automatic certificates: short forms, and the messages about mistakes."""

import pytest

from balancer.config.load import load
from balancer.config.model.acme import STORAGE, Acme, ExternalAccount, public_names
from balancer.config.model.private_files import private_files
from balancer.errors import ConfigError, Problem

HTTP = 'http: {bind: "127.0.0.1:80", redirect_to_https: true}'


def text(acme: str, *, hosts: str = "[a.com]", more: str = HTTP, tls: str = "", whole: str = "") -> bytes:
    return (
        f"listeners: {{{more}, web: {{bind: '127.0.0.1:443', tls: {{acme: {acme}{tls}}}}}}}\n"
        f"routes: [{{name: all, match: {{hosts: {hosts}}}, respond: {{status: 204}}}}]\n{whole}"
    ).encode()


def plain(acme: str) -> Acme:
    made = load(text(acme), "f", {}, base="/etc/balancer").config.listeners[1].tls
    assert made is not None
    assert made.acme is not None
    return made.acme


def problems(*args: str, **more: str) -> list[Problem]:
    try:
        return load(text(*args, **more), "f", {}).warnings
    except ConfigError as error:
        return error.problems


def test_the_agreement_to_the_terms_is_the_only_required_setting() -> None:
    assert problems("{agree_to_terms: true}") == []
    assert plain("{agree_to_terms: true}") == Acme(storage=STORAGE)


def test_all_settings_are_converted() -> None:
    settings = """{hosts: [B.com, "*.b.com"], agree_to_terms: true, email: "mailto:me@b.com", authority: zerossl,
        authority_ca: ca.pem, external_account: {key_id: k, key_file: hmac}, key_type: rsa, challenge: dns,
        dns_program: bin/dns, storage: /data, shared_secret_file: secret}"""
    made = load(text(settings, whole="coordination: {etcd: {endpoints: ['http://e:1']}}"), "f", {}, base="/etc").config
    tls = made.listeners[1].tls
    assert tls is not None
    assert tls.acme == Acme(
        hosts=("b.com", "*.b.com"),
        email="me@b.com",
        authority="https://acme.zerossl.com/v2/DV90",
        authority_ca="/etc/ca.pem",
        external_account=ExternalAccount(key_id="k", key_file="/etc/hmac"),
        key_type="rsa",
        challenge="dns",
        dns_program="/etc/bin/dns",
        storage="/data",
        shared_secret_file="/etc/secret",
    )


@pytest.mark.parametrize(
    ("acme", "more", "place", "right"),
    [
        ("{}", {}, "", "read them, and write agree_to_terms: true"),
        ("true", {}, "", "write {agree_to_terms: true}"),
        ("{agree_to_terms: true, challenge: tls-alpn-01}", {}, ".challenge", "did you mean tls?"),
        ("{agree_to_terms: false}", {}, ".agree_to_terms", "write agree_to_terms: true"),
        ("{agree_to_terms: true, hosts: 10.0.0.1}", {}, ".hosts", "write a host name"),
        ("{agree_to_terms: true, hosts: [a.com, '*.a.com']}", {}, ".hosts[1]", "only with challenge: dns"),
        ("{agree_to_terms: true, email: me}", {}, ".email", "such as admin@example.com"),
        ("{agree_to_terms: true, email: 'a@b.c, d@e.f'}", {}, ".email", "such as admin@example.com"),
        ("{agree_to_terms: true, authority: letsencript}", {}, ".authority", "did you mean letsencrypt?"),
        ("{agree_to_terms: true, authority: 'http://a/'}", {}, ".authority", "begins with https://"),
        ("{agree_to_terms: true, authority: google}", {}, ".authority", "needs external_account"),
        ("{agree_to_terms: true, challenge: dns}", {}, ".challenge", "needs a dns_provider or a dns_program"),
        ("{agree_to_terms: true, dns_program: x}", {}, ".dns_program", "without challenge: dns"),
        ("{agree_to_terms: true, shared_secret_file: x}", {}, ".shared_secret_file", "without coordination"),
        ("{agree_to_terms: true, sans: a.com}", {}, ".sans", "write hosts"),
        ("{agree_to_terms: true, staging: true}", {}, ".staging", "write authority: letsencrypt-staging"),
        (
            "{agree_to_terms: true, challenge: tls}",
            {"tls": ", client_ca: ca.pem"},
            "",
            "the authority has no client certificate",
        ),
    ],
)
def test_the_error_for_a_mistake_shows_its_position(acme: str, more: dict[str, str], place: str, right: str) -> None:
    (problem,) = problems(acme, **more)
    assert problem.path == f"listeners.web.tls.acme{place}"
    assert right in problem.message
    assert not problem.warning


@pytest.mark.parametrize(
    ("acme", "more", "right"),
    [
        ("{agree_to_terms: true}", {"hosts": "[localhost, '*.a.com']"}, "so no certificate is ordered"),
        ("{agree_to_terms: true, challenge: http}", {"more": "x: {bind: '127.0.0.1:1', tls: {certificates: "
         "[{cert: a, key: b}]}}"}, "no listener speaks plain http"),
    ],
)  # fmt: skip
def test_a_probable_mistake_causes_a_warning(acme: str, more: dict[str, str], right: str) -> None:
    (problem,) = problems(acme, **more)
    assert right in problem.message
    assert problem.warning


def test_by_default_only_public_names_get_certificates() -> None:
    hosts = [
        "a.com",
        "localhost",
        "x.localhost",
        "10.0.0.1",
        "[::1]",
        "*.a.com",
        "nas",
        "x.internal",
        "a.com",
        "b.a.de",
    ]
    assert public_names(hosts) == ["a.com", "b.a.de"]


@pytest.mark.parametrize("word", ["certresolver", "letsencrypt", "certbot", "internal"])
def test_the_error_for_an_option_of_another_product_shows_our_option(word: str) -> None:
    whole = text("{agree_to_terms: true}").replace(b"tls: {", f"tls: {{{word}: x, ".encode())
    with pytest.raises(ConfigError) as caught:
        load(whole, "f", {})
    (problem,) = caught.value.problems
    assert "write acme" in problem.message or "or acme with" in problem.message


TOKEN = "auth_token: {file: token}"


@pytest.mark.parametrize(
    ("provider", "place", "right"),
    [
        ("cloudflare", "", "its keys are name, settings"),
        ("{name: cloudflair}", ".name", "did you mean cloudflare?"),
        ("{name: cloudflare}", "", "needs settings: {auth_token: {file: FILE}}"),
        ("{name: route53}", "", "write credentials: machine"),
        ("{name: route53, settings: {credentials: machine, auth_access_key: a}}", ".settings.credentials", "replaces"),
        ("{name: cloudflare, settings: {token: hunter2}}", ".settings.token", "it has auth_token, "),
        ("{name: cloudflare, settings: {auth_token: hunter2}}", ".settings.auth_token", "write {file: FILE} or"),
        ("{name: cloudflare, settings: {auth_token: {}}}", ".settings.auth_token", "exactly one of"),
        ("{name: cloudflare, settings: {auth_token: {env: hunter2-}}}", ".settings.auth_token.env", "only the name"),
        (
            "{name: cloudflare, settings: {auth_token: {env: '${A:-hunter2}'}}}",
            ".settings.auth_token.env",
            "NAME instead of ${NAME}",
        ),
        (
            f"{{name: cloudflare, settings: {{{TOKEN}}}, resolvers: 'dns.example:53'}}",
            ".resolvers",
            "not an IP address",
        ),
        ("{name: rfc2136, settings: {server: 'a:b', key_name: k, key: {env: K}}}", ".settings.server", "192.0.2.1:53"),
        (
            "{name: rfc2136, settings: {server: '::1', key_name: k, key: {env: K}, key_algorithm: rsa}}",
            ".settings.key_algorithm",
            "hmac-sha256",
        ),
    ],
)
def test_the_error_for_a_dns_provider_shows_the_remedy_and_no_secret(provider: str, place: str, right: str) -> None:
    (problem,) = problems(f"{{agree_to_terms: true, challenge: dns, dns_provider: {provider}}}")
    assert problem.path == f"listeners.web.tls.acme.dns_provider{place}"
    assert right in problem.message
    assert "hunter2" not in problem.message


def test_a_dns_provider_needs_its_challenge_and_no_program() -> None:
    provider = f"agree_to_terms: true, dns_provider: {{name: cloudflare, settings: {{{TOKEN}}}}}"
    assert "without challenge: dns" in problems(f"{{{provider}}}")[0].message
    assert "keep one of the two" in problems(f"{{{provider}, challenge: dns, dns_program: a}}")[0].message
    config = load(text(f"{{{provider}, challenge: dns}}"), "f", {}, base="/etc/balancer").config
    assert "/etc/balancer/token" in private_files(config)
