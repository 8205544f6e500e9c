"""Each example is valid where it is offered, and unknown keys lead to one."""

import pytest
import yaml

from balancer.config.hints.examples import EXAMPLES, FILE, LISTENER, POOL, ROUTE
from balancer.config.load import Loaded, load
from balancer.errors import ConfigError


def load_with(owner: str, line: str) -> Loaded:
    listener, route, pool = {"bind": "127.0.0.1:80"}, {"match": {"path_prefix": "/api"}}, {"backends": ["10.0.0.1:80"]}
    file = {"listeners": {"web": listener}, "routes": [route], "pools": {"app": pool}}
    {LISTENER: listener, ROUTE: route, POOL: pool, FILE: file}[owner].update(yaml.load(line, yaml.BaseLoader))
    if "files" not in route:
        route["pool"] = "app"
    return load(yaml.safe_dump(file).encode(), "f.yaml", {})


def test_each_example_loads() -> None:
    for example in EXAMPLES:
        for owner in example.owners:
            assert load_with(owner, example.line).config.routes


@pytest.mark.parametrize(
    ("owner", "line", "advice"),
    [
        (ROUTE, "request_headers: {A: b}", "for example, headers: {request: {set:"),
        (ROUTE, "retryPolicy: {}", "502, 503]} in a pool"),
        (LISTENER, "slow_client_timeout: 1s", "for example, timeouts: {head:"),
        (POOL, "health_check: {colour: 1}", "for example, health_check: {path: /healthz,"),
        (POOL, "retry: {backoff: 1s}", "a retry goes to another backend at once"),
        (POOL, "timeouts: {idle: 1s}", "keepalive.idle"),
    ],
)
def test_an_unknown_key_gets_an_example(owner: str, line: str, advice: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        load_with(owner, line)
    assert advice in str(refusal.value)


@pytest.mark.parametrize(
    ("owner", "usual", "ours"),
    [
        (FILE, "rate_limits: {a: 5/min, b: 9/day, c: 2/10sec}", "rate_limits: {a: 5/m, b: 9/24h, c: 2/10s}"),
        (ROUTE, "max_body: 10MB", "max_body: 10MiB"),
        (
            ROUTE,
            "{cache: TRUE, compress: True, rewrite_responses: TRUE}",
            "{cache: on, compress: on, rewrite_responses: on}",
        ),
        (LISTENER, "http2: TRUE", "http2: on"),
        (POOL, "retry: Yes", "retry: on"),
    ],
)
def test_usual_values_are_read(owner: str, usual: str, ours: str) -> None:
    assert load_with(owner, usual).config == load_with(owner, ours).config


@pytest.mark.parametrize(("value", "warns"), [("true", True), ("8444", True), ("8443", False)])
def test_a_redirect_to_a_port_without_a_listener_gets_a_warning(value: str, warns: bool) -> None:
    listeners = (
        f"listeners: {{a: {{bind: 8080, redirect_to_https: {value}}}, b: {{bind: 8443, tls: {{cert: c, key: k}}}}}}"
    )
    assert ("write redirect_to_https: 8443" in str(load_with(FILE, listeners).warnings)) == warns
