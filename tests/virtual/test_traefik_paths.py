"""Imported routers of Traefik that change paths. Labels of containers use the same translation."""

import pytest
import yaml

from tests.support.samples.imported import imported

MIDDLEWARES = {
    "a": {"stripPrefix": {"prefixes": ["/a"]}},
    "b": {"stripPrefix": {"prefixes": ["/b"]}},
    "docs": {"addPrefix": {"prefix": "/docs"}},
    "https": {"redirectScheme": {"scheme": "https"}},
    "www": {"redirectRegex": {"regex": r"^https?://(?:www\.)?(.+)", "replacement": "https://${1}"}},
}


def start(virtual, folder, rules):
    routers = {
        f"r{number}": {"rule": rule, "middlewares": middlewares, "service": "app"}
        for number, (rule, middlewares) in enumerate(rules.items())
    }
    services = {"app": {"loadBalancer": {"servers": [{"url": "http://10.0.0.1"}]}}}
    text = yaml.safe_dump({"http": {"routers": routers, "middlewares": MIDDLEWARES, "services": services}})
    virtual.start(imported(text, folder, "dynamic.yml").text)


@pytest.mark.parametrize("redirect", ["https", "www"])
def test_routers_that_share_a_redirect_keep_their_own_changes_of_paths(virtual, tmp_path, redirect):
    changes = {"a": ["a"], "b": ["b"], "c": ["docs"], "d": []}
    start(virtual, tmp_path, {f"PathPrefix(`/{name}`)": [*first, redirect] for name, first in changes.items()})
    targets = [virtual.ask(f"/{name}/x").field("location") for name in changes]
    assert [target.split("/", 3)[-1] for target in targets] == ["x", "x", "docs/c/x", "d/x"]


@pytest.mark.parametrize(
    "rule", ["Path(`/a/x`)", "PathPrefix(`/a`) && Path(`/a/x`)", "(Path(`/a/x`) || Path(`/a/y`)) && PathRegexp(`x$`)"]
)
def test_an_exact_path_combines_with_prefixes_and_patterns(virtual, tmp_path, rule):
    start(virtual, tmp_path, {rule: ["a", "docs"]})
    [backend] = virtual.backends()
    assert [virtual.ask(path).status for path in ("/a/x", "/a/y")] == [200, 404]
    assert [request.target for request in backend.requests] == ["/docs/x"]
