"""Variables of other products cause a warning that shows our placeholder."""

import pytest

from balancer.config.checks.foreign_variables import hint, translated
from balancer.config.load import load
from balancer.errors import ConfigError, Problem


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("https://$host$request_uri", "https://{host}{target}"),
        ("$scheme://www.example.com$request_uri", "{scheme}://www.example.com{target}"),
        ("https://$http_host$uri?$args", "https://{header.Host}{path}{query}"),
        ("/new$uri$is_args$query_string", "/new{path}{query}"),
        ("/new/$1", "/new/{1}"),
        ("${scheme}s", "{scheme}s"),
        ("$remote_addr", "{client}"),
        ("$http_x_tenant", "{header.x-tenant}"),
        ("$cookie_session_id", "{cookie.session_id}"),
        ("$remote_user $ssl_client_s_dn", "{user} {tls.subject}"),
        ("$ssl_client_escaped_cert", "{tls.certificate}"),
        ("%[ssl_c_s_dn(cn)] %[ssl_c_serial,hex]", "{tls.common_name} {tls.serial}"),
        ("%[src]", "{client}"),
        ("%[req.hdr(Host)]", "{header.Host}"),
        ("%[hdr(x-tenant),lower]", "{header.x-tenant}"),
        ("https://new.example%[path]?%[query]", "https://new.example{path}{query}"),
        ("{remote_host}", "{client}"),
        ("/new?{http.request.uri.query}", "/new{query}"),
        ("{http.request.header.X-Tenant}", "{header.X-Tenant}"),
        ("{http.request.uri.path}", "{path}"),
    ],
)
def test_the_warning_for_a_variable_of_another_product_shows_our_placeholder(text: str, right: str) -> None:
    assert translated(text) == (right, [])
    assert hint(text).endswith(f"is sent unchanged; write `{right}`")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "a $hostname b",
            "$hostname is sent unchanged, because it is not a value here; possible here: {client}, {host}",
        ),
        ("$proxy_add_x_forwarded_for", "sent in X-Forwarded-For anyway: remove this"),
        ("%[ssl_fc]", "%[ssl_fc] is sent unchanged"),
        ("{env.HOME}", "{env.HOME} is sent unchanged"),
    ],
)
def test_the_warning_for_an_unknown_variable_explains_that_it_stays_unchanged(text: str, said: str) -> None:
    assert said in hint(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "$",
        "5 $",
        "$$host",
        "$HOME",
        "$ecret",
        "US$host_price",
        "${HOST}",
        '{"a":1}',
        "{}",
        "{x}",
        "/a$10",
        "{client}",
    ],
)
def test_other_dollar_signs_are_text(text: str) -> None:
    assert hint(text) == ""


def test_a_dollar_sign_with_a_number_is_text_if_no_pattern_has_groups() -> None:
    assert hint("$1", groups=False) == ""


def problems(route: str, **environ: str) -> list[Problem]:
    text = f'listeners: {{web: {{bind: "127.0.0.1:80"}}}}\nroutes: [{{name: a, {route}}}]\n'
    if "pool:" in route:
        text += "pools: {app: {backends: ['a:1']}}\n"
    try:
        return load(text.encode(), "f.yaml", environ).warnings
    except ConfigError as error:
        return error.problems


@pytest.mark.parametrize(
    ("route", "path"),
    [
        ("pool: app, headers: {request: {set: {X-Real-IP: $remote_addr}}}", "headers.request.set.X-Real-IP"),
        ("pool: app, headers: {request: {add: {X-Real-IP: $remote_addr}}}", "headers.request.add.X-Real-IP"),
        ("pool: app, headers: {request: {set: {Host: $host}}}", "headers.request.set.Host"),
        ("pool: app, headers: {response: {set: {X-Served-By: $hostname}}}", "headers.response.set.X-Served-By"),
        ("respond: {headers: {X-Served-By: $hostname}}", "respond.headers.X-Served-By"),
        ('redirect: {to: "https://$host$request_uri"}', "redirect.to"),
        ('redirect: "https://$host$request_uri"', "redirect"),
    ],
)
def test_the_warning_shows_the_position_of_the_value(route: str, path: str) -> None:
    (problem,) = problems(route)
    assert (problem.path, problem.warning) == (f"routes[0].{path}", True)


def test_the_error_for_a_variable_of_another_product_in_a_redirect_shows_ours() -> None:
    (problem,) = problems('redirect: "$scheme://example.com$request_uri"')
    assert not problem.warning
    assert "write `{scheme}://example.com{target}`" in problem.message


@pytest.mark.parametrize("value", ["$$host", "${VALUE}"])
def test_an_intended_dollar_sign_causes_no_warning(value: str) -> None:
    assert problems(f'pool: app, headers: {{request: {{set: {{X: "{value}"}}}}}}', VALUE="$host") == []
    assert problems(f'redirect: "/{value}"', VALUE="$host") == []


@pytest.mark.parametrize("value", ["{cleint}", "{id}", "{remote_ip}"])
def test_an_unknown_value_in_a_header_is_an_error(value: str) -> None:
    (problem,) = problems(f'pool: app, headers: {{request: {{set: {{X-A: "{value}"}}}}}}')
    assert not problem.warning
    assert problems('pool: app, headers: {request: {set: {X-A: "{client} {{id}}"}}}') == []
