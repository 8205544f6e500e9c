"""What the import takes from the labels in a Compose file: names of certificates, and problems."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported

COMPOSE = """
services:
  edge:
    image: traefik:v3
    command:
      - --entrypoints.https.address=:443
      - --providers.docker=true
      - --certificatesresolvers.dns.acme.dnschallenge.provider=cloudflare
  app:
    image: app
    labels:
      - traefik.http.routers.app.rule=Host(`app.home.org`) || Host(`shop.org`)
      - traefik.http.routers.app.tls.certresolver=dns
"""
ALLOWED = ("routers.app.middlewares=inside", "middlewares.inside.ipallowlist.sourcerange=${OFFICE}")


def with_labels(folder: Path, *labels: str, **environ: str) -> Result:
    text = COMPOSE + "".join(f"      - traefik.http.{label}\n" for label in labels)
    return imported(text, folder, "compose.yaml", **environ)


def test_a_wildcard_in_labels_is_ordered_in_place_of_the_names_that_it_covers(tmp_path: Path) -> None:
    domains = ("routers.app.tls.domains[0].main=${DOMAIN}", "routers.app.tls.domains[0].sans=*.${DOMAIN}")
    result = with_labels(tmp_path, *domains, DOMAIN="home.org")
    assert result.listeners["https"]["tls"]["acme"]["hosts"] == ["home.org", "*.home.org", "shop.org"]
    assert "Add the names of further containers" in result.remarks


def test_a_domain_that_repeats_a_host_leaves_the_choice_of_names_automatic(tmp_path: Path) -> None:
    result = with_labels(tmp_path, "routers.app.tls.domains[0].main=shop.org")
    assert "hosts" not in result.listeners["https"]["tls"]["acme"]


@pytest.mark.parametrize("environ", [{"OFFICE": "192.0.2.0/24", "PORT": "81"}, {}])
def test_a_variable_in_a_label_raises_no_alarm(environ: dict[str, str], tmp_path: Path) -> None:
    result = with_labels(tmp_path, *ALLOWED, "services.app.loadbalancer.server.port=$PORT", **environ)
    assert "403" not in result.omissions


def test_a_wrong_value_of_a_variable_is_reported(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("OFFICE=nowhere\n")
    assert "403" in with_labels(tmp_path, *ALLOWED).omissions
    assert "403" not in with_labels(tmp_path, *ALLOWED, OFFICE="192.0.2.0/24").omissions
