"""Which requests match the rules of routers. Most rules come from Traefik's documentation."""

import pytest

from balancer.config.labels.checked import Checker
from balancer.config.labels.options import LabelError
from balancer.config.labels.rules import DEPTH_MAX, conditions_of
from balancer.routing.match import compile_match
from tests.support.samples.requests import FakeRequest


def matches(
    rule: str,
    target: str = "/",
    *,
    host: str = "example.com",
    method: str = "GET",
    client: str = "192.0.2.1",
    **fields: str,
) -> bool:
    """Whether a request matches the rule of a router. In the names of `fields`, _ stands for -."""
    parts = {"routes": [{"name": "a", "match": conditions_of(rule), "respond": {}}]}
    (route,) = Checker().plain(parts).routes
    named = {name.replace("_", "-").encode(): [value.encode()] for name, value in fields.items()}
    request = FakeRequest(target.encode(), host=host.encode(), method=method.encode(), fields=named)
    return compile_match(route.match)(request, client)


@pytest.mark.parametrize(
    ("rule", "taken", "not_taken"),
    [
        ("Path(`/products`)", ["/products"], ["/products/", "/products/shoes", "/"]),
        ("PathPrefix(`/products`)", ["/products", "/products/shoes", "/products-for-sale"], ["/product", "/x"]),
        ("PathPrefix(`/products/`)", ["/products/", "/products/shoes"], ["/products"]),
        ("PathPrefix(`/`)", ["/", "/a"], []),
        ("PathRegexp(`^/products/(shoes|socks)/[0-9]+$`)", ["/products/socks/31"], ["/x/products/socks/1"]),
        (r"PathRegexp(`\.(jpeg|jpg|png)$`)", ["/a/b.jpg", "/.png"], ["/a.jpg/b", "/jpg"]),
        ("PathRegexp(`(?i)^/products`)", ["/PRODUCTS/1"], ["/x/products"]),
        ("Path(`/a`) || Path(`/b`)", ["/a", "/b"], ["/c"]),
        ("PathPrefix(`/a`) || Path(`/b`) || PathPrefix(`/c/`)", ["/a1", "/b", "/c/d"], ["/b1", "/c"]),
        ("PathPrefix(`/a`) && !PathPrefix(`/a/b`)", ["/a", "/a/c"], ["/a/b", "/a/bc"]),
        ("!(Path(`/a`) || Path(`/b`))", ["/c"], ["/a", "/b"]),
        ("!!Path(`/a`)", ["/a"], ["/b"]),
        ("(Path(`/a1`) || PathPrefix(`/b`)) && (PathRegexp(`1`) || PathRegexp(`2`))", ["/a1", "/b2"], ["/b3", "/c1"]),
        ("Path(`/a`) || PathPrefix(`/b`) && PathRegexp(`c`)", ["/a", "/bc"], ["/b", "/c"]),
        ("Query(`mobile`, `true`)", ["/?mobile=true", "/?a=b&mobile=true"], ["/?mobile=yes", "/"]),
        ("Query(`mobile`)", ["/search?mobile"], ["/search?mobile=yes", "/search"]),
        ("QueryRegexp(`mobile`, `^(true|yes)$`)", ["/?mobile=yes"], ["/?mobile=no"]),
        # Traefik 2:
        ("PathPrefix(`/a`, `/b`)", ["/a", "/b/c"], ["/c"]),
        ("Path(`/products/{id:[0-9]+}`)", ["/products/31"], ["/products/shoes", "/products/31/x"]),
        ("PathPrefix(`/{tenant}/files`)", ["/me/files/1"], ["/me/x/files"]),
        ("Query(`mobile=true`, `a=b`)", ["/?mobile=true&a=b"], ["/?mobile=true"]),
        ('path("/a")', ["/a"], ["/b"]),
        ("PathPrefix(`/café`)", ["/caf%C3%A9/x", "/caf%c3%a9s"], ["/caf"]),
    ],
)  # fmt: skip
def test_rules_about_paths_and_queries_match_the_right_requests(
    rule: str, taken: list[str], not_taken: list[str]
) -> None:
    assert [matches(rule, target) for target in taken] == [True] * len(taken)
    assert [matches(rule, target) for target in not_taken] == [False] * len(not_taken)


def test_rules_about_hosts_methods_clients_and_fields_are_translated() -> None:
    assert matches("Host(`Example.com`)")
    assert not matches("Host(`example.com`)", host="www.example.com")
    assert matches("Host(`a.example`, `example.com`) || Host(`b.example`)")
    assert matches("Host(`*`)", host="")
    assert matches("Method(`get`)")
    assert not matches("Method(`OPTIONS`)")
    assert conditions_of("Method(`GET`)") == {"methods": ["GET"], "not": [{"methods": ["HEAD"]}]}
    assert matches("ClientIP(`192.0.2.7/24`)")
    assert not matches("ClientIP(`2001:db8::1`)")
    assert matches("Header(`Content-Type`, `application/yaml`)", content_type="application/yaml")
    assert not matches("Headers(`Content-Type`, `application/yaml`)", content_type="application/json")
    rule = "HeaderRegexp(`Content-Type`, `^application/(json|yaml)$`)"
    assert matches(rule, content_type="application/json")
    assert not matches(rule, content_type="application/json; a=b")
    assert matches("Host(`x`) && Path(`/a`) || Host(`example.com`) && Path(`/b`)", "/b")
    assert not matches("Host(`x`) && Path(`/a`) || Host(`example.com`) && Path(`/b`)", "/a")


def test_patterns_of_hosts_are_translated() -> None:
    assert conditions_of(r"HostRegexp(`^.+\.example\.com$`)") == {
        "values_regex": {"{host}": r"(?s:.*)(?:^.+\.example\.com$)(?s:.*)"}
    }
    assert conditions_of("HostRegexp(`{sub:[a-z]+}.example.com`)") == {
        "values_regex": {"{host}": r"(?:[a-z]+)\.example\.com"}
    }
    star = conditions_of("Host(`*.example.com`)")
    assert star == {"hosts": ["*.example.com"], "values_regex": {"{host}": r"[^.]+\.example\.com"}}


def test_host_names_of_a_rule_are_collected_at_the_top_level_of_the_match() -> None:
    """The routing table uses these names to find routes."""
    found = conditions_of("Host(`a`) && Path(`/1`) || Host(`b`) && Path(`/2`)")
    assert found["hosts"] == ["a", "b"]


@pytest.mark.parametrize(
    ("rule", "problem"),
    [
        ("", "the rule is empty"),
        ("Host(`a`", "`the end` where ) is due"),
        ("Host(`a`) Path(`/b`)", "`Path` where && or || is expected"),
        ("Host('a')", "write the values between ` and `"),
        ("Host(`a`) & Path(`/b`)", "join matchers by && or ||"),
        ("Hosts(`a`)", "`Hosts` where a matcher is expected: Host, HostRegexp"),
        ("Host()", "where a value between ` and ` is expected; in a shell, write the whole label in single quotes"),
        ("Host(a.example)", "`.` at character 7; write the values between ` and `"),
        ("Host(``)", "Host has an empty value"),
        ("Host(`a b`)", "`a b` is not a host name"),
        ("Path(`a`)", "`a` does not start with /"),
        ("Header(`a`)", "Header has 1 values"),
        ("ClientIP(`a`)", "`a` is not a network"),
        ("!" * (DEPTH_MAX + 1) + "Host(`a`)", "inside each other"),
        ("(" * 100_000, "characters"),
    ],
)
def test_a_wrong_rule_is_explained(rule: str, problem: str) -> None:
    with pytest.raises(LabelError) as caught:
        conditions_of(rule)
    assert problem in str(caught.value)


def test_a_wrong_pattern_is_refused_before_the_workers_get_it() -> None:
    with pytest.raises(LabelError):
        matches("PathRegexp(`(`)")
