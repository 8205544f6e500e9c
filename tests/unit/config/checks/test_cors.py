"""Checks of CORS settings and of the settings for single hosts."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError, Problem


def problems(cors: str = "off", match: str = "{}", hosts: str = "{}", headers: str = "{}") -> list[Problem]:
    """Errors and warnings of a file with one route."""
    text = (
        'listeners: {web: {bind: "127.0.0.1:80"}}\n'
        f"hosts: {hosts}\n"
        f"routes: [{{name: a, pool: app, match: {match}, cors: {cors}, headers: {headers}}}]\n"
        'pools: {app: {backends: ["a:1"]}}\n'
    )
    try:
        return list(load(text.encode(), "f.yaml", {}).warnings)
    except ConfigError as error:
        return list(error.problems)


@pytest.mark.parametrize(
    ("written", "origins"),
    [
        ("https://App.Example", ("https://app.example",)),
        ("https://app.example:443", ("https://app.example",)),
        ("http://app.example:80", ("http://app.example",)),
        ("http://localhost:3000", ("http://localhost:3000",)),
        ('"http://[::1]:3000"', ("http://[::1]:3000",)),
        ("capacitor://localhost", ("capacitor://localhost",)),
        ('"*"', ("*",)),
        ('"*.Example.com"', ("*.example.com",)),
        ("https://*.example.com:8443", ("https://*.example.com:8443",)),
        ("[https://a.example, https://b.example]", ("https://a.example", "https://b.example")),
        ("{origins: https://a.example, max_age: off}", ("https://a.example",)),
        ("off", ()),
        ("[]", ()),
    ],
)
def test_origins_are_stored_as_browsers_send_them(written: str, origins: tuple[str, ...]) -> None:
    text = f"listeners: {{web: {{bind: '127.0.0.1:80', cors: {written}}}}}\nroutes: [{{name: a, respond: {{}}}}]\n"
    cors = load(text.encode(), "f.yaml", {}).config.listeners[0].cors
    assert cors is not None
    assert cors.origins == origins


@pytest.mark.parametrize(
    ("cors", "path", "right"),
    [
        ("on", "routes[0].cors", 'names no origin; write https://app.example, or "*" for all origins'),
        ("https://app.example/", "routes[0].cors", "write https://app.example"),
        ("http://app.example:81/x?y", "routes[0].cors", "write http://app.example:81"),
        ("app.example", "routes[0].cors", "write https://app.example or http://app.example"),
        ("localhost:3000/x", "routes[0].cors", "write https://localhost:3000"),
        ("https://*", "routes[0].cors", 'write "*" for all origins'),
        ('"null"', "routes[0].cors", "name the real origin"),
        ("[https://a.example, b.example]", "routes[0].cors[1]", "write https://b.example"),
        ('{origins: "*.a.example", credentials: true}', "routes[0].cors.origins", "write https://*.a.example"),
        ("{origins: []}", "routes[0].cors.origins", "is empty"),
        ('{origins: "*", credentials: true}', "routes[0].cors.credentials", "name the origins"),
        ("{origins: https://a.example, methods: get}", "routes[0].cors.methods", "did you mean GET?"),
    ],
)
def test_wrong_settings_are_explained(cors: str, path: str, right: str) -> None:
    (problem,) = problems(cors)
    assert (problem.path, problem.warning) == (path, False)
    assert right in problem.message


@pytest.mark.parametrize(
    ("cors", "path", "right"),
    [
        ('["*", https://a.example]', "routes[0].cors[0]", "remove the others"),
        ('{origins: https://a.example, expose: "*", credentials: true}', "routes[0].cors.expose", "name the fields"),
    ],
)
def test_doubtful_settings_cause_a_warning(cors: str, path: str, right: str) -> None:
    (problem,) = problems(cors)
    assert problem.warning
    assert right in problem.message
    assert path.startswith(problem.path)


def test_header_fields_that_cors_replaces_cause_a_warning() -> None:
    field = "{response: {set: {Access-Control-Allow-Origin: x}}}"
    (problem,) = problems("https://a.example", headers=field)
    assert problem.path == "routes[0].headers.response.set.Access-Control-Allow-Origin"
    assert problem.warning
    assert problems("off", headers=field) == []


@pytest.mark.parametrize(
    ("match", "host", "served"),
    [
        ("{}", "a.example", True),
        ("{hosts: a.example}", "a.example", True),
        ("{hosts: a.example}", "*.example", True),
        ("{hosts: a.example}", "b.example", False),
        ("{hosts: a.example}", "*.a.example", False),
        ('{hosts: "*.example"}', "a.b.example", True),
        ('{hosts: "*.example"}', "*.b.example", True),
        ('{hosts: "*.b.example"}', "*.example", True),
        ('{hosts: "*.example"}', "example", False),
    ],
)
def test_a_host_without_a_route_causes_a_warning(match: str, host: str, served: bool) -> None:
    found = problems(match=match, hosts=f'{{"{host}": {{headers: {{response: {{set: {{A: "1"}}}}}}}}}}')
    assert bool(found) is not served
    assert all("no route serves this host" in problem.message for problem in found)


def test_the_headers_of_a_host_are_checked() -> None:
    (problem,) = problems(hosts="{a.example: {headers: {request: {set: {X: '{clien}'}}}}}")
    assert "did you mean {client}?" in problem.message


def test_credentials_may_go_to_a_wildcard_that_names_its_schemes() -> None:
    assert not problems('{origins: ["https://*.a.example", "http://*.a.example"], credentials: true}')
