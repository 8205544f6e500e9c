"""`limit_conn` of nginx and `inFlightReq` of Traefik become limits with `concurrent`."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported

ZONES = """limit_conn_zone $binary_remote_addr zone=client:1m; limit_conn_zone $server_name zone=site:1m;
limit_conn_zone $pid zone=odd:1m; limit_req_zone $binary_remote_addr zone=rate:1m rate=1r/s;"""
APP = "proxy_pass http://app:1;"


def nginx(text: str, folder: Path, listen: str = "80") -> Result:
    return imported(
        f"{ZONES}\nserver {{ listen {listen}; server_name a.test; root /srv; {text} }}", folder, "nginx.conf"
    )


def limits(made: Result, route: int = 0) -> list[object]:
    (listener,) = made.tree["listeners"].values()
    names = [*listener.get("rate_limits", ()), *made.routes[route].get("rate_limits", ())]
    return [made.tree["rate_limits"][name] for name in names]


def test_a_location_inherits_all_limits_of_its_server(tmp_path: Path) -> None:
    made = nginx(f"limit_conn client 8; limit_conn site 90; limit_conn_status 429; location / {{ {APP} }}", tmp_path)
    assert limits(made) == [{"concurrent": "8"}, {"concurrent": "90", "by": "a.test"}]
    assert not made.omissions


def test_locations_with_one_zone_share_its_largest_number(tmp_path: Path) -> None:
    made = nginx(f"limit_conn client 8; location /a {{ limit_conn client 2; {APP} }} location / {{ {APP} }}", tmp_path)
    assert sorted(limits(made), key=str) == [{"concurrent": "2"}, {"concurrent": "8"}]
    assert limits(made, 1) == [{"concurrent": "8"}]


@pytest.mark.parametrize("zone", ["odd", "missing"])
def test_a_limit_with_an_unknown_key_counts_by_client(tmp_path: Path, zone: str) -> None:
    made = nginx(f"location / {{ limit_conn {zone} 8; {APP} }}", tmp_path)
    assert limits(made) == [{"concurrent": "8"}]
    assert "check `by`" in made.omissions


@pytest.mark.parametrize("file", ["$uri", "/dev/null"])
def test_a_jump_keeps_both_kinds_of_limits(tmp_path: Path, file: str) -> None:
    first = f"location / {{ limit_conn client 8; try_files {file} @app; }}"
    made = nginx(f"{first} location @app {{ limit_req zone=rate; limit_conn site 3; {APP} }}", tmp_path)
    assert limits(made) == [{"concurrent": "8"}, {"requests": "1/s", "burst": "1"}]


def test_a_limit_that_was_chosen_for_http1_keeps_http2_off(tmp_path: Path) -> None:
    made = nginx("ssl_certificate /c; ssl_certificate_key /k; limit_conn client 8;", tmp_path, "443 ssl")
    assert "    http2: off\n" in made.text


@pytest.mark.parametrize(
    ("criterion", "by"),
    [("", "{host}"), (", sourceCriterion: {ipStrategy: {depth: 0}}", "{client}")],
)
def test_traefik_counts_by_host_unless_it_has_a_criterion(tmp_path: Path, criterion: str, by: str) -> None:
    (tmp_path / "sites.yml").write_text(f"""
http:
  routers: {{a: {{rule: Host(`a.example`), service: s, middlewares: [few]}}}}
  services: {{s: {{loadBalancer: {{servers: [{{url: "http://a:1"}}]}}}}}}
  middlewares: {{few: {{inFlightReq: {{amount: 10{criterion}}}}}}}
""")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {file: {filename: sites.yml}}\n"
    assert limits(imported(own, tmp_path, "traefik.yml")) == [{"concurrent": "10", "by": by}]
