"""The section `tracing`: its forms, its mistakes, and its changes in a reload."""

import pytest

from balancer.config import model
from balancer.config.diff import difference
from balancer.config.load import load
from balancer.errors import ConfigError

REST = """
listeners: {web: {bind: "127.0.0.1:8080"}}
routes: [{name: all, pool: web}]
pools: {web: {backends: ["127.0.0.1:9001"]}}
"""


def config(tracing: str) -> model.Config:
    return load(f"tracing: {tracing}{REST}".encode(), "balancer.yaml", {}, base="/etc/balancer").config


def test_a_plain_url_as_the_tracing_setting_names_the_collector() -> None:
    assert config("off").tracing is None
    assert config("http://jaeger:4318").tracing == model.Tracing(collector="http://jaeger:4318/v1/traces")


def test_all_tracing_keys_are_converted_to_the_model() -> None:
    keys = "sample: 0.5%, follow_clients: true, service_name: edge, headers: {X-Key: k}, ca: ca.pem"
    assert config(f'{{collector: "https://[::1]/otlp/v1/traces", {keys}}}').tracing == model.Tracing(
        collector="https://[::1]/otlp/v1/traces",
        sample=0.005,
        follow_clients=True,
        service_name="edge",
        headers={"X-Key": "k"},
        ca="/etc/balancer/ca.pem",
    )


@pytest.mark.parametrize(
    ("tracing", "words"),
    [
        ("jaeger:4317", "write it like http://127.0.0.1:4318"),
        ("http://a:99999", "port"),
        ("http://me:hidden@a", "write secrets in `headers`"),
        ("{endpoint: 'http://a'}", "write collector"),
        ("{collector: 'http://a', sample: 0.1}", "write 10%"),
        ("{collector: 'http://a', headers: {Content-Length: '1'}}", "itself"),
        ("{collector: 'http://a', headers: {X-Key: hidden€}}", "ASCII"),
    ],
)
def test_mistakes_are_explained_without_secrets(tracing: str, words: str) -> None:
    with pytest.raises(ConfigError) as raised:
        config(tracing)
    assert words in str(raised.value)
    assert "hidden" not in str(raised.value)


def test_a_reload_changes_tracing_and_does_not_print_its_headers() -> None:
    old, new = config("http://a"), config("{collector: 'http://a', sample: 5%, headers: {X-Key: hidden}}")
    changed = difference(old, new)
    assert (changed.changes, changed.needs_restart) == (("tracing.sample: 1% becomes 5%", "tracing.headers: added"), ())
    assert difference(config("off"), old).needs_restart == ()
