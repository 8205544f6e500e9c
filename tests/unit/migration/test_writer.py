"""The form of the result: its repairs, shared values and comments."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from balancer.config.load import load
from balancer.config.reading.yaml_nodes import ALIASED_MAX
from balancer.migration.aliases import with_aliases
from balancer.migration.plan import Edits, Listener, Loss, Match, Plan, Pool, Rule
from balancer.migration.writer import write
from balancer.migration.yaml_text import Alias
from tests.support.samples.imported import imported

REFUSED = {"respond": {"status": 403}}


@pytest.mark.parametrize(
    ("rule", "made"),
    [
        (Rule(Match(path=["/admin"]), {"redirect": {"to": "no url"}}), {"match": {"path": "/admin"}, **REFUSED}),
        (Rule(Match(path=["/admin"]), {"pool": "nowhere"}), {"match": {"path": "/admin"}, **REFUSED}),
        # The condition cannot be written, so the whole host is closed.
        (
            Rule(Match(hosts=["a.example"], path_regex="("), dict(REFUSED)),
            {"match": {"hosts": ["a.example"]}, **REFUSED},
        ),
    ],
)
def test_a_route_that_cannot_be_written_as_valid_configuration_stays_closed(
    rule: Rule, made: dict[str, object]
) -> None:
    everything = Rule(Match(), {"respond": {"status": 200, "body": "open"}})
    plan = Plan("nginx", "nginx.conf", listeners=[Listener("web", ["0.0.0.0:80"], rules=[rule, everything])])
    text = yaml.safe_load(write(plan, {}))
    first = dict(text["routes"][0])
    del first["name"]
    assert first == made
    assert [each.loss for each in plan.omissions] == [Loss.CLOSED]


FIELDS = {"X-Frame-Options": "DENY", "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer"}


def proxied(path: str, fields: dict[str, str], host: str = "", **settings: Any) -> Rule:
    match = Match(hosts=[host] * bool(host), path=[path] * bool(path))
    return Rule(match, {"pool": "app"}, settings, Edits(response=dict(fields)))


def checked(*rules: Rule, backends: list[Any] | None = None, **settings: Any) -> tuple[str, Any, Plan]:
    """Write a plan with one listener. The result must have no problem that `balancer check` counts as an error."""
    plan = Plan("nginx", "nginx.conf", [Listener("web", ["0.0.0.0:80"], rules=list(rules))], settings=settings)
    plan.pools["app"] = Pool({"backends": backends or ["app:80"]})
    text = write(plan, {})
    load(text.encode(), "balancer.yaml", {})
    return text, yaml.safe_load(text), plan


def test_an_invalid_field_is_removed_alone_and_clients_cannot_send_it() -> None:
    rule = proxied("", {**FIELDS, "X-Bad": "{nothing}"})
    rule.headers.request = {"X-User": "{nothing}", "X-Kind": "a"}
    _, tree, plan = checked(rule)
    request = {"set": {"X-Kind": "a"}, "remove": ["X-User"]}
    assert tree["routes"][0]["headers"] == {"request": request, "response": {"set": FIELDS}}
    assert len(plan.omissions) == 2


def test_two_problems_of_one_route_do_not_touch_the_next_route() -> None:
    wrong = Rule(Match(path_regex="(", client=["nowhere"]), {"pool": "app"})
    assert checked(wrong, proxied("", FIELDS))[1]["routes"][0]["pool"] == "app"


def test_an_invalid_backend_does_not_close_its_pool() -> None:
    backends = ["a:80", "no address", {"name": "b b", "address": "b:80"}]
    assert checked(proxied("", {}), backends=backends)[1]["pools"]["app"]["backends"] == ["a:80", {"address": "b:80"}]


def test_invalid_settings_of_the_file_are_removed_with_their_references() -> None:
    limits = {"good": {"requests": "1/s"}, "bad": {"requests": "0/s"}}
    containers = {"entry_points": {"web": "web", "secure": "missing"}}
    _, tree, plan = checked(proxied("", {}, rate_limits=["bad", "good"]), rate_limits=limits, containers=containers)
    assert (list(tree["rate_limits"]), tree["routes"][0]["rate_limits"]) == (["good"], ["good"])
    assert tree["containers"] == {"entry_points": {"web": "web"}}
    assert sum("cannot be written" in remark for remark in plan.remarks) == 2


def test_the_name_of_a_listener_has_no_variable(tmp_path: Path) -> None:
    text = "{\n http_port {$PLAIN:8080}\n}\nhttp://a.example {\n reverse_proxy app:1\n}\n"
    assert "$" not in "".join(imported(text, tmp_path, "Caddyfile").listeners)


def test_the_listener_has_the_fields_that_only_errors_lack_or_single_routes_replace() -> None:
    other = {"X-Frame-Options": "SAMEORIGIN"}
    rules = [proxied("/a", FIELDS | other), proxied("/b", FIELDS | {"X-B": "b"}), proxied("", FIELDS)]
    _, tree, _ = checked(Rule(Match(path=["/x"]), dict(REFUSED)), *rules)
    assert tree["listeners"]["web"]["headers"] == {"response": {"set": FIELDS}}
    own = [route.get("headers", {}).get("response") for route in tree["routes"]]
    assert own == [None, {"set": other}, {"set": {"X-B": "b"}}, None]


def test_fields_that_one_route_lacks_are_written_once_as_an_alias() -> None:
    text, tree, _ = checked(proxied("/a", FIELDS, timeout="1s"), proxied("/b", {}), proxied("", FIELDS))
    assert text.count("nosniff") == 1
    assert "headers" not in tree["listeners"]["web"]
    shared = {"response": {"set": FIELDS}}
    assert [route.get("headers") for route in tree["routes"]] == [shared, None, shared]


@pytest.mark.parametrize("last", ["", "/c"])
def test_the_fields_of_a_site_go_to_hosts_unless_other_routes_get_its_requests(last: str) -> None:
    site = [proxied("/a", FIELDS | {"X-A": "a"}, "a.example"), proxied(last, FIELDS, "a.example")]
    _, tree, _ = checked(*site, proxied("", {}))
    assert tree.get("hosts") == (None if last else {"a.example": {"headers": {"response": {"set": FIELDS}}}})


def test_each_password_is_written_once() -> None:
    users = ["ann:{PLAIN}first", "bob:{PLAIN}second"]
    logins = [{"users": users}, {"users": users[:1]}, {"users": users, "realm": "Staff"}, {"users": users}]
    rules = [proxied(f"/{number}", {f"X-{number}": "1"}, basic_auth=login) for number, login in enumerate(logins)]
    text, tree, _ = checked(*rules)
    assert (text.count("first"), text.count("second")) == (1, 1)
    assert [route["basic_auth"] for route in tree["routes"]] == logins


def test_aliases_stay_within_the_limit_of_the_loader() -> None:
    settings = {"allow": [f"10.0.{number // 250}.{number % 250}" for number in range(ALIASED_MAX // 3)]}
    made = with_aliases([(f"route-{number}", settings) for number in range(4)])
    assert [isinstance(each["allow"], Alias) for each in made] == [False, True, True, False]


def after_comment(text: str, word: str) -> list[str]:
    """Return the lines from the comment about the omission of `word` to the next part."""
    lines = text.splitlines()
    start = next(at for at, line in enumerate(lines) if "# Left out" in line and f" {word}:" in line)
    end = next(at for at in range(start, len(lines)) if lines[at].strip()[:1] not in ("#", ""))
    return [line.strip() for line in lines[start : end + 1]]


def test_comments_stand_at_the_location_the_site_or_the_top(tmp_path: Path) -> None:
    (tmp_path / "more.conf").write_text("mirror /copy;\n")
    text = """server {
  listen 80;
  location /files/ { root /srv; }
  location /a/ {
    include more.conf;
    proxy_pass http://a:1;
  }
  location / { proxy_pass http://b:1; }
  sub_filter a b;
}
"""
    made = imported(text, tmp_path, "nginx.conf")
    assert after_comment(made.text, "mirror")[-1] == "- name: a"
    assert after_comment(made.text, "sub_filter")[-1] == f"- name: {made.order[0]}"
    assert "location /files/" not in made.text.partition("name: add-slash")[0]


def test_a_comment_stands_at_the_action_that_follows_in_its_block(tmp_path: Path) -> None:
    text = """http://a.example {
  handle /api/* {
    reverse_proxy app:1
  }
  handle /pages/* {
    templates
    root * /srv
    file_server
  }
}
"""
    assert "pages" in after_comment(imported(text, tmp_path, "Caddyfile").text, "templates")[-1]


def test_the_comment_about_an_omitted_section_stands_at_the_top(tmp_path: Path) -> None:
    text = "frontend web\n bind :80\n default_backend a\nbackend a\n server s a:1\n"
    text += "listen stats\n bind :81\n stats enable\n"
    assert after_comment(imported(text, tmp_path, "haproxy.cfg").text, "listen")[-1] == "listeners:"


@pytest.mark.parametrize("hosts", [1, 4])
def test_comments_show_variables_by_their_names(tmp_path: Path, hosts: int) -> None:
    names = ", ".join(f"http://{{$DOMAIN_ALIAS_{number}}}" for number in range(hosts))
    made = imported(f"{names} {{\n templates\n reverse_proxy app:1\n}}\n", tmp_path, "Caddyfile")
    comments = [line for line in made.text.splitlines() if line.lstrip().startswith("#")]
    assert all(line.isascii() for line in comments)
    assert "http://$DOMAIN_ALIAS_0" in made.text


def test_a_single_answer_removes_the_fields_that_only_the_other_routes_have() -> None:
    rules = [proxied(f"/{name}", FIELDS | {f"X-{name}": "1"}) for name in "abc"]
    _, tree, _ = checked(Rule(Match(path=["/health"]), {"respond": {"status": 200}}), *rules)
    assert tree["listeners"]["web"]["headers"] == {"response": {"set": FIELDS}}
    assert tree["routes"][0]["headers"] == {"response": {"remove": list(FIELDS)}}
