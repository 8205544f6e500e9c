"""The settings of the cache: their forms, and the problems that `check` finds."""

import pytest

from balancer.config import model
from balancer.config.diff import difference
from balancer.config.load import Loaded, load
from balancer.errors import ConfigError

FILE = """
listeners: {{web: {{bind: "127.0.0.1:80"}}}}
routes: [{{name: all, pool: web, cache: {cache}}}]
pools: {{web: {{backends: ["127.0.0.1:1"]}}}}
{top}
"""


def loaded(cache: str, top: str = "") -> Loaded:
    return load(FILE.format(cache=cache, top=top).encode(), "f", {})


@pytest.mark.parametrize(
    ("text", "cache"),
    [
        *[(text, model.Cache()) for text in ("on", "true", "{}")],
        *[(text, None) for text in ("off", "false")],
        ("1m", model.Cache(times=dict.fromkeys((200, 203, 204, 301, 308), 60))),
        ("{time: 1m, times: {404: 5s, 301: off}}", model.Cache(times={200: 60, 203: 60, 204: 60, 308: 60, 404: 5})),
        ("{bypass: '{query.new}', stale_if_error: off}", model.Cache(bypass=("{query.new}",), stale_if_error=None)),
    ],
)
def test_all_forms_of_the_setting_are_read(text: str, cache: model.Cache | None) -> None:
    made = loaded(text)
    assert made.config.routes[0].cache == cache
    assert made.config.cache == model.CacheStore()
    assert not made.warnings


def test_a_reload_can_change_the_size_limits_of_the_cache() -> None:
    larger = loaded("on", "cache: {size: 1GiB}").config
    assert larger.cache == model.CacheStore(size=2**30, max_response=2**27)
    assert not difference(loaded("on").config, larger).needs_restart


@pytest.mark.parametrize(
    ("cache", "top", "message"),
    [
        ("always", "", "write on, off or a time"),
        ("{ttl: 1m}", "", "write `time` in `cache` of a route, such as cache: {time: 10m}"),
        ("{times: {4xx: 1m}}", "", "is not a status"),
        ("{times: {206: 1m}}", "", "is never stored"),
        ("{key: $host$request_uri}", "", "{host}{target}"),
        ("{key: '{path}{cookies.id}'}", "", "is no value of the request"),
        ("{key: '{request_id}'}", "", "none would be a hit"),
        ("{bypass: session}", "", "write, for example, {cookie.session}"),
        ("{bypass_cookies: 'a=1'}", "", "is not the name of a cookie"),
        ("on", "cache: on", "write this into a route"),
        ("on", "cache: {size: 8MiB, max_response: 5MiB}", "more than half of `size`"),
        ("on", "proxy_cache_path: /var/cache", "cache.size of the file"),
    ],
)
def test_mistakes_are_explained(cache: str, top: str, message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        loaded(cache, top)
    assert [message in problem.message for problem in raised.value.problems] == [True], raised.value.problems


@pytest.mark.parametrize(
    ("cache", "top", "message"),
    [
        ("off", "cache: {size: 1GiB}", "no route uses the cache"),
        ("1m, forward_auth: web", "", "this route has a login"),
    ],
)
def test_settings_without_an_effect_get_a_warning(cache: str, top: str, message: str) -> None:
    assert any(message in warning.message for warning in loaded(cache, top).warnings)
