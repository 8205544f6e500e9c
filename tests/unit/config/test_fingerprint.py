"""The fingerprint is equal for configurations that are alike, differs for others, and reveals no secret."""

import msgspec
import pytest

from balancer.config import fingerprint
from balancer.config.fingerprint import Fingerprints
from balancer.config.load import load
from balancer.config.model import Config

SITE = """
listeners:
  web: {bind: "127.0.0.1:8080", deny: [{file: blocked.txt}], error_pages: {503: down.html}}
routes:
  - match: {path_prefix: /admin, headers: {X-Key: secret1}, query: {key: secret2}, cookies: {key: secret3}}
    allow: [10.0.0.0/8]
    basic_auth: {file: users.txt}
    headers: {request: {set: {Authorization: secret4}}, response: {set: {X-Frame-Options: DENY}}}
    pool: app
  - {match: {path_prefix: /static}, files: public}
  - {match: {path: /hello}, respond: {body: hello}}
  - match: {path_prefix: /team}
    oidc: {issuer: "https://login.example.com", client_id: site, client_secret: secret5, emails: [a@example.com]}
    pool: app
  - {pool: other, internal_files: {/private: downloads}}
pools:
  app:
    backends: [10.0.0.1:80, 10.0.0.2:80]
    health_check: {path: "/up?key=secret6", headers: {X-Key: secret7}}
    tls: {ca: ca.pem}
  other: {strategy: first, backends: [10.0.1.1:80, 10.0.1.2:80, "unix:app.sock"]}
"""


def config_of(text: str, base: str = "/etc/balancer") -> Config:
    loaded = load(text.encode(), f"{base}/balancer.yaml", {}, base=base)
    assert loaded.config is not None, loaded.problems
    return loaded.config


def fingerprint_of(config: Config) -> str:
    fingerprints = Fingerprints()
    list(fingerprints.compute(config))
    return fingerprints.latest


def edited(old: str, new: str) -> str:
    assert old in SITE
    return fingerprint_of(config_of(SITE.replace(old, new)))


@pytest.fixture(scope="module")
def usual() -> str:
    return fingerprint_of(config_of(SITE))


def test_it_is_the_same_in_each_process_and_release(usual: str) -> None:
    """Otherwise, balancers that are alike would differ during a rolling upgrade."""
    assert usual == "a5acbc358460"
    assert fingerprint_of(msgspec.msgpack.decode(msgspec.msgpack.encode(config_of(SITE)), type=Config)) == usual


def test_what_belongs_to_a_machine_is_left_out(usual: str) -> None:
    assert fingerprint_of(config_of(SITE, "/srv/other/place")) == usual
    assert edited('web: {bind: "127.0.0.1:8080"', 'front: {bind: "10.9.9.9:80"') == usual
    assert edited("listeners:", "workers: 3\nvia: n2\nlisteners:") == usual
    assert edited("10.0.0.1:80, 10.0.0.2:80", "10.0.0.2:80, 10.0.0.1:80") == usual


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("    allow: [10.0.0.0/8]\n", ""),
        ("deny: [{file: blocked.txt}], ", ""),
        ("/admin", "/admins"),
        ("Authorization", "X-Other"),
        ("DENY", "SAMEORIGIN"),
        ("files: public", "files: old"),
        ("body: hello", "body: bye"),
        ("10.0.0.2:80", "10.0.0.3:80"),
        ("10.0.0.2:80", "{address: 10.0.0.2:80, weight: 2}"),
        ("10.0.1.1:80, 10.0.1.2:80", "10.0.1.2:80, 10.0.1.1:80"),
        ("/up?", "/down?"),
    ],
)
def test_a_difference_in_routes_or_pools_changes_it(usual: str, old: str, new: str) -> None:
    fingerprints = Fingerprints()
    list(fingerprints.compute(config_of(SITE)))
    list(fingerprints.compute(config_of(SITE.replace(old, new))))
    assert fingerprints.latest == edited(old, new) != usual


def test_no_guess_of_a_secret_can_be_tested(usual: str) -> None:
    assert [edited(f"secret{number}", "guess") for number in range(1, 8)] == [usual] * 7
    with_user = [edited("{file: users.txt}", f'{{users: ["anna:{{SHA}}{letter * 27}="]}}') for letter in "AE"]
    assert with_user[0] == with_user[1] != usual


def test_only_changed_parts_are_hashed_again() -> None:
    config, fingerprints = config_of(SITE), Fingerprints()
    list(fingerprints.compute(config))
    first, *others = config.pools
    changed = msgspec.structs.replace(config, pools=(msgspec.structs.replace(first, backends=()), *others))
    assert len(list(fingerprints.compute(changed))) == 1
    assert fingerprints.latest == fingerprint_of(changed) != fingerprint_of(config)


def test_a_reload_hashes_only_the_parts_that_it_has_changed() -> None:
    fingerprints = Fingerprints()
    list(fingerprints.compute(config_of(SITE)))
    assert list(fingerprints.compute(config_of(SITE))) == []
    assert len(list(fingerprints.compute(config_of(SITE.replace("body: hello", "body: bye"))))) == 1
    assert fingerprints.latest == edited("body: hello", "body: bye")


def test_each_reduced_field_exists() -> None:
    """After a field was renamed, its secret would enter the hash."""
    for _, fields in fingerprint._REDUCTIONS:
        for kind, names in fields.items():
            assert set(names.split()) <= set(kind.__struct_fields__), kind
