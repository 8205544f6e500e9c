"""The directive `mirror` of nginx."""

from pathlib import Path

from tests.support.samples.imported import imported

SITE = """server { listen 80;
    location / { mirror /copy; mirror_request_body off; proxy_pass http://a:1; }
    location = /copy { internal; %s }
}"""


def test_the_pool_of_the_location_gets_copies_of_all_methods(tmp_path: Path) -> None:
    made = imported(SITE % "proxy_pass http://b:1$request_uri;", tmp_path, "nginx.conf")
    assert made.routes[-1]["mirror"] == [{"pool": "b", "unsafe_methods": "true", "body": "false"}]
    assert (made.pools["b"]["backends"], made.pools["b"]["host"]) == (["b:1"], "backend")
    assert "also gets POST" in made.text
    assert not made.omissions


def test_a_location_that_chooses_requests_gets_a_note(tmp_path: Path) -> None:
    made = imported(SITE % "if ($arg_a) { return 204; } proxy_pass http://b:1$request_uri;", tmp_path, "nginx.conf")
    assert "mirror" not in made.routes[-1]
    assert "requests are not copied" in made.omissions
