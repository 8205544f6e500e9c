"""Middlewares become settings of a route. The test data come from Traefik's documentation."""

from typing import Any

import pytest

from balancer.config.labels.draft import Draft
from balancer.config.labels.middlewares import apply
from balancer.config.labels.options import LabelError
from tests.support.containers.labelled import Made, container

RULE = "traefik.http.routers.web.rule=Host(`a.example`)"


def draft(**settings: str) -> Draft:
    """Return the route after one middleware `m`. In names of settings, __ stands for a dot."""
    made = Draft("web", {"path": ["/a"]})
    apply(made, "m", {name.replace("__", "."): value for name, value in settings.items()})
    return made


@pytest.mark.parametrize(
    ("settings", "route"),
    [
        ({"compress": "true"}, {"compress": "on"}),
        ({"compress__encodings": "gzip, br"}, {"compress": {"algorithms": ["gzip", "br"]}}),
        ({"compress__excludedcontenttypes": "text/event-stream"}, {"compress": "on"}),
        ({"ipallowlist__sourcerange": "127.0.0.1/32, 192.168.1.7"}, {"allow": ["127.0.0.1/32", "192.168.1.7/32"]}),
        ({"ipwhitelist__sourcerange": "10.1.2.3/8"}, {"allow": ["10.0.0.0/8"]}),
        ({"buffering__maxrequestbodybytes": "2000000"}, {"max_body": "2000000B"}),
        ({"ratelimit__average": "100", "ratelimit__burst": "200"}, {"rate_limits": ["m@docker"]}),
        ({"ratelimit__burst": "200"}, {}),
        (
            {"forwardauth__address": "http://a:91/api/verify?rd=x", "forwardauth__authresponseheaders": "Remote-User"},
            {"forward_auth": {"pool": "m/auth@docker", "path": "/api/verify?rd=x", "copy_headers": ["Remote-User"]}},
        ),
    ],
)  # fmt: skip
def test_each_middleware_is_translated(settings: dict[str, str], route: dict[str, Any]) -> None:
    assert draft(**settings).route == route


def test_middlewares_add_the_sections_that_they_need() -> None:
    limit = draft(ratelimit__average="100", ratelimit__period="1m", ratelimit__sourcecriterion__requesthost="true")
    assert limit.sections == {"rate_limits": {"m@docker": {"requests": "100/1m", "burst": 1, "by": "{host}"}}}
    auth = draft(forwardauth__address="https://auth.example/x", forwardauth__tls__insecureskipverify="true")
    pool = {"backends": ["auth.example:443"], "host": "backend", "tls": {"verify": False}}
    assert auth.sections == {"pools": {"m/auth@docker": pool}}
    assert draft(retry__attempts="4", retry__initialinterval="100ms").retry == {"attempts": 4}


def test_header_middlewares_are_translated() -> None:
    made = Made(
        container(
            "a",
            RULE,
            "traefik.http.routers.web.middlewares=h",
            "traefik.http.middlewares.h.headers.customrequestheaders.X-Script-Name=test {client}",
            "traefik.http.middlewares.h.headers.customresponseheaders.Server=",
            "traefik.http.middlewares.h.headers.framedeny=true",
            "traefik.http.middlewares.h.headers.stsseconds=31536000",
            "traefik.http.middlewares.h.headers.stsincludesubdomains=true",
            "traefik.http.middlewares.h.headers.accesscontrolalloworiginlist=https://foo.bar.org",
            "traefik.http.middlewares.h.headers.accesscontrolallowmethods=GET,OPTIONS,PUT",
            "traefik.http.middlewares.h.headers.accesscontrolmaxage=100",
        )
    )
    assert made.problems == []
    route = made.routes["web"]
    assert route.headers.request.set == {"X-Script-Name": "test {{client}}", "X-Real-Ip": "{client}"}
    assert route.headers.response.remove == ("Server",)
    sts = "max-age=31536000; includeSubDomains"
    assert route.headers.response.set == {"X-Frame-Options": "DENY", "Strict-Transport-Security": sts}
    assert route.cors is not None
    assert (route.cors.origins, route.cors.max_age) == (("https://foo.bar.org",), 100.0)


def test_basicauth_is_translated() -> None:
    users = ["test:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/", "test2:$2y$05$abc"]
    made = draft(basicauth__users=",".join(users), basicauth__removeheader="true", basicauth__headerfield="X-User")
    assert made.route["basic_auth"] == {"users": users, "realm": "traefik"}
    assert made.route["headers"]["request"] == {"remove": ["Authorization"], "set": {"X-User": "{user}"}}


@pytest.mark.parametrize(
    ("regex", "replacement", "pattern", "target"),
    [
        (r"^https?://www\.(.+)", "https://${1}", r"^https?://www\.([^/]*)(/.*)", "https://{1}{2}"),
        ("^http://localhost/(.*)", "http://x/$1", "^http://localhost/(.*)(?P<rest>(?s:.*))", "http://x/{1}{rest}"),
        ("^(https?://[^/]+/app)$", "${1}/", "^https?://[^/]+(/app)$", "{scheme}://{host}{1}/"),
        ("^https://(.*)/.well-known/caldav$", "https://${1}/dav/", "^https://(.*)/.well-known/caldav$", "https://{1}/dav/"),
    ],
)  # fmt: skip
def test_redirectregex_is_translated(regex: str, replacement: str, pattern: str, target: str) -> None:
    labels = (
        "traefik.http.routers.web.middlewares=r",
        f"traefik.http.middlewares.r.redirectregex.regex={regex}",
        f"traefik.http.middlewares.r.redirectregex.replacement={replacement}",
    )
    made = Made(container("a", RULE, *labels))
    assert made.problems == []
    (table,) = made.config.listeners[0].maps.values()
    assert table.patterns == ((pattern, target),)
    assert [name for name in made.routes if name != "own"] == ["web:1", "web"]


def test_a_redirect_uses_the_path_without_the_removed_prefix() -> None:
    """The redirect uses the changed path, as in Traefik."""
    made = draft(stripprefix__prefixes="/a")
    apply(made, "r", {"redirectscheme.scheme": "https"})
    (redirect,) = made.redirects
    assert redirect["redirect"]["to"] == "https://{host}{map.r_path_for_web_docker}"
    table = made.sections["maps"]["r_path_for_web_docker"]
    assert table == {"of": "{target}", "values_regex": {"/a/?(.*)": "/{1}"}, "default": "{target}"}


def test_the_first_middleware_wins_if_several_set_the_same_response_field() -> None:
    """Responses pass the first middleware last. Redirects by later middlewares get its header fields, too."""
    made = draft(headers__customresponseheaders__X="first", headers__framedeny="true")
    apply(made, "r", {"redirectregex.regex": "^http://a/(.*)", "redirectregex.replacement": "http://b/$1"})
    apply(made, "h", {"headers.customresponseheaders.x": "second", "headers.customresponseheaders.Y": "1"})
    first = {"X": "first", "X-Frame-Options": "DENY"}
    assert made.route["headers"]["response"]["set"] == {**first, "Y": "1"}
    assert made.redirects[0]["headers"] == {"response": {"set": first}}


@pytest.mark.parametrize("login", [{"basicauth.users": "a:b"}, {"forwardauth.address": "http://a/"}])
def test_a_login_is_refused_if_an_earlier_middleware_removes_its_header_field(login: dict[str, str]) -> None:
    """Traefik refuses clients whose password an earlier middleware has removed."""
    made = draft(basicauth__users="a:b", basicauth__removeheader="true")
    with pytest.raises(LabelError, match="an earlier middleware removes Authorization"):
        apply(made, "second", login)


@pytest.mark.parametrize(
    ("regex", "replacement", "rewrite"),
    [
        ("^/foo/(.*)", "/bar/$1", {"strip_prefix": "/foo/", "replace_prefix": "/bar"}),
        (r"^/api/v1\.0/(.*)$", "/${1}", {"strip_prefix": "/api/v1.0/", "replace_prefix": ""}),
        ("^/a(/.*)?$", "/b$1", {"strip_prefix": "/a", "replace_prefix": "/b"}),
        ("^/a(?:/(.*))?$", "/b/c/$1", {"strip_prefix": "/a", "replace_prefix": "/b/c"}),
        ("^/(.*)", "/b/$1", {"strip_prefix": "/", "replace_prefix": "/b"}),
        ("^(.*)$", "/b$1", {"strip_prefix": "/", "replace_prefix": "/b"}),
        ("^/a", "/b", {"strip_prefix": "/a", "replace_prefix": "/b"}),
    ],
)
def test_replacepathregex_is_translated(regex: str, replacement: str, rewrite: dict[str, str]) -> None:
    made = draft(replacepathregex__regex=regex, replacepathregex__replacement=replacement)
    (route,) = made.rewritten()  # paths without the prefix stay as they are
    assert {"strip_prefix": "", "replace_prefix": "", **route["rewrite"]} == rewrite


def test_replacepathregex_can_replace_several_prefixes() -> None:
    """The usual labels for Nextcloud contain such a pattern."""
    made = draft(replacepathregex__regex="^/.well-known/ca(l|rd)dav", replacepathregex__replacement="/remote.php/dav")
    made.match = {}
    calendar, contacts, others = made.rewritten()
    assert calendar["rewrite"] == {"strip_prefix": "/.well-known/caldav", "replace_prefix": "/remote.php/dav"}
    assert contacts["match"]["path_prefix"] == ["/.well-known/carddav"]
    assert "rewrite" not in others


def test_stripprefixregex_is_translated() -> None:
    made = draft(stripprefixregex__regex=r"^/api/v1\.0, /(?:old|new)")
    assert [each["rewrite"]["strip_prefix"] for each in made.rewritten() if "rewrite" in each] == [
        "/api/v1.0",
        "/old",
        "/new",
    ]


def test_backends_get_each_removed_prefix() -> None:
    made = draft(stripprefix__prefixes="/a,/b").rewritten()
    fields = [each.get("headers", {}).get("request", {}).get("set", {}) for each in made]
    assert [each.get("X-Forwarded-Prefix") for each in fields] == ["/a", "/b", None]


def test_chains_of_middlewares_are_translated() -> None:
    labels = [
        "traefik.http.routers.web.middlewares=all",
        "traefik.http.middlewares.all.chain.middlewares=ips,more",
        "traefik.http.middlewares.more.chain.middlewares=zip@docker",
        "traefik.http.middlewares.ips.ipallowlist.sourcerange=10.0.0.0/8",
        "traefik.http.middlewares.zip.compress=true",
    ]
    made = Made(container("a", RULE, *labels))
    assert (made.routes["web"].allow, made.problems) == (("10.0.0.0/8",), [])
    assert made.routes["web"].compress is not None
    labels[2] = "traefik.http.middlewares.more.chain.middlewares=all"
    assert "contains itself" in Made(container("a", RULE, *labels)).problems[0]


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"digestauth__users": "a:b:c"}, "digestauth has no counterpart here"),
        ({"plugin__x__y": "1"}, "plugin has no counterpart here"),
        ({"replacepathregex__regex": "/a[bc]", "replacepathregex__replacement": "/d"}, "begin with ^ or end with $"),
        ({"stripprefixregex__regex": "^/[a-z]+/"}, "can only remove fixed prefixes"),
        ({"grpcweb__alloworigins": "*"}, "grpcweb has no counterpart here"),
        ({"inflightreq__amount": "0"}, "amount must be at least 1"),
        ({"ipallowlist__sourcerange": "::1", "ipallowlist__ipstrategy__depth": "2"}, "ipstrategy.depth is not"),
        ({"basicauth__usersfile": "/etc/passwd"}, "usersfile would be a file of the balancer"),
        ({"basicauth__users": ""}, "users is missing"),
        ({"stripprefix__prefixes": ""}, "stripprefix has no prefixes"),
        ({"headers__allowedhosts": "a"}, "`allowedhosts` is not supported"),
        ({"forwardauth__address": "authelia"}, "is not a URL"),
        ({"forwardauth__address": "http://a", "forwardauth__authrequestheaders": "Accept"}, "is not supported"),
        ({"compress": "true", "retry__attempts": "1"}, "has several types"),
    ],
)  # fmt: skip
def test_a_setting_without_a_counterpart_is_refused(settings: dict[str, str], problem: str) -> None:
    with pytest.raises(LabelError) as caught:
        draft(**settings)
    assert problem in str(caught.value)


def test_a_router_is_closed_if_two_containers_define_its_middleware_differently() -> None:
    """Otherwise, the router would accept the clients of another application."""
    auth = "traefik.http.middlewares.auth.ipallowlist.sourcerange="
    first = container("a", "traefik.http.routers.a.middlewares=auth", auth + "10.0.0.1", created="1")
    second = container("b", "traefik.http.routers.b.middlewares=auth", auth + "10.0.0.2", created="2")
    made = Made(first, second)
    assert (list(made.routes), made.closed) == (["own", "a", "b"], ["b"])
    assert "b: router b: the container a defines the middleware `auth` differently" in made.problems


def test_labels_cannot_name_a_file_of_users() -> None:
    """Only imported configurations can name such a file. Their option for it has a capital letter."""
    labels = ["traefik.http.routers.web.middlewares=m", "traefik.http.middlewares.m.basicauth.File=/etc/shadow"]
    assert "users is missing" in Made(container("a", RULE, *labels)).problems[0]


def test_replacepath_replaces_any_path_and_must_be_the_last_change() -> None:
    made = Draft("web", {"path": ["/a/"]})
    apply(made, "m", {"replacepath.path": "/index.html"})
    assert [route["rewrite"] for route in made.rewritten()] == [{"regex": ".*", "to": "/index.html"}]
    with pytest.raises(LabelError, match="must be the last one"):
        apply(made, "n", {"addprefix.prefix": "/b"})


@pytest.mark.parametrize(("pattern", "to"), [(r"^/v\d", "/b"), ("^/a", "/b/"), ("^/a/", "/b")])
def test_a_pattern_that_is_more_than_a_prefix_stays_a_pattern(pattern: str, to: str) -> None:
    assert draft(replacepathregex__regex=pattern, replacepathregex__replacement=to).new_path["to"] == to + "{after}"


def test_only_paths_with_the_prefix_report_it() -> None:
    assert "headers" not in draft(stripprefix__prefixes="/b").rewritten()[-1]


def test_two_address_lists_allow_what_both_allow() -> None:
    made = draft(ipallowlist__sourcerange="10.0.0.0/8,192.168.1.0/24,::1")
    apply(made, "n", {"ipallowlist.sourcerange": "10.1.0.0/16,192.168.0.0/16"})
    assert made.route["allow"] == ["10.1.0.0/16", "192.168.1.0/24"]
    with pytest.raises(LabelError, match="none of its networks"):
        apply(made, "o", {"ipallowlist.sourcerange": "::1"})


def test_the_last_change_of_a_request_field_counts() -> None:
    made = draft(headers__customrequestheaders__A="1")
    apply(made, "n", {"headers.customrequestheaders.a": ""})
    assert made.route["headers"]["request"] == {"set": {}, "remove": ["a"]}


def test_requests_without_the_field_of_a_rate_limit_are_counted() -> None:
    made = draft(ratelimit__average="1", ratelimit__sourcecriterion__requestheadername="Key")
    assert made.sections["rate_limits"]["m@docker"]["by"] == "={header.Key}"


def test_a_long_max_age_is_shortened() -> None:
    made = draft(headers__accesscontrolalloworiginlist="*", headers__accesscontrolmaxage="1728000")
    assert made.route["cors"]["max_age"] == "86400s"
