"""The stand-in for a variable that is not set lets no client in."""

import re
from pathlib import Path

import pytest

from tests.support.samples.imported import imported

_TRAEFIK = """
http:
  routers:
    a: {rule: 'Header(`X-Token`, `{{ env "TOKEN" }}`)', service: a}
  services:
    a: {loadBalancer: {servers: [{url: "http://a:1"}]}}
"""


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("nginx.conf", 'server { if ($http_x_token != "${TOKEN}") { return 403; } return 204; }'),
        ("nginx.conf", "server { location /${SECRET_PATH}/ { return 204; } }"),
        ("Caddyfile", ':80 {\n@ok header Authorization "Bearer {env.API_KEY}"\nreverse_proxy @ok a:1\n}'),
        ("haproxy.cfg", 'listen a\nmode http\nbind :80\nhttp-request deny unless { urlp(k) "${TOKEN}" }\nserver a a:1'),
        ("dynamic.yml", _TRAEFIK),
    ],
)
def test_clients_cannot_guess_a_stand_in_that_requests_are_compared_with(tmp_path: Path, name: str, text: str) -> None:
    first, second = (imported(text, tmp_path, name) for _ in range(2))
    (stand_in,) = set(re.findall(r"unset-[0-9a-f]{24}", first.text))
    assert stand_in in first.remarks
    assert stand_in not in second.text
