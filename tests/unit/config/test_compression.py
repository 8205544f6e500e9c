"""The settings for compression: their forms, and the problems that `check` finds."""

import sys

import pytest

from balancer.config.load import Loaded, load
from balancer.config.model.compression import DEFAULT_TYPES, Compression
from balancer.errors import ConfigError

FILE = """
listeners: {{web: {{bind: "127.0.0.1:80", compress: {listener}}}}}
routes: [{{name: all, pool: web, compress: {route}}}]
pools: {{web: {{backends: ["127.0.0.1:1"]}}}}
"""


def loaded(listener: str, route: str = "on") -> Loaded:
    return load(FILE.format(listener=listener, route=route).encode(), "f", {})


def read(text: str) -> Compression:
    found = loaded(text).config.listeners[0].compress
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("text", "algorithms"),
    [
        *(("on", ("zstd", "br", "gzip")), ("true", ("zstd", "br", "gzip")), ("{}", ("zstd", "br", "gzip"))),
        *(
            ("yes", ("zstd", "br", "gzip")),
            ("off", ()),
            ("false", ()),
            ("gzip", ("gzip",)),
            ("Brotli", ("br",)),
            ("[gzip, zstandard]", ("gzip", "zstd")),
        ),
        *(("{algorithms: br}", ("br",)), ("{min_size: 2KiB}", ("zstd", "br", "gzip"))),
    ],
)
def test_all_forms_of_the_setting_are_read(text: str, algorithms: tuple[str, ...]) -> None:
    assert read(text).algorithms == algorithms


def test_media_types_and_sizes_are_read() -> None:
    assert read("on") == Compression(types=DEFAULT_TYPES, min_size=1024)
    assert read("{types: [Text/HTML, '*'], min_size: 200B}") == Compression(types=("text/html", "*/*"), min_size=200)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("none", "`none` is not possible here; write off"),
        ("snappy", "`snappy` is not possible; possible here: zstd, br, gzip"),
        ("gzp", "`gzp` is not possible; did you mean gzip?"),
        ("deflate", "deflate is not offered, because browsers read it in different ways; write gzip"),
        ("{types: text}", "`text` is not a media type; write, for example, text/html, text/* or application/*+json"),
        ("{types: text/html; charset=utf-8}", "`text/html; charset=utf-8` is not a media type; write text/html"),
        ("{types: []}", "is empty, so nothing is compressed; remove it, or write compress: off"),
    ],
)
def test_the_error_for_a_wrong_setting_shows_the_correct_setting(text: str, message: str) -> None:
    with pytest.raises(ConfigError) as error:
        loaded("off", text)
    (problem,) = error.value.problems
    assert problem.message == message
    assert problem.path.startswith("routes[0].compress")


def test_types_that_are_already_compressed_cause_a_warning() -> None:
    (warning,) = loaded("{types: [text/css, image/png]}").warnings
    assert warning.path == "listeners.web.compress.types[1]"
    assert "image/png is compressed already" in warning.message


@pytest.mark.parametrize("text", ["zstd", "{algorithms: [gzip, zstd]}", "[gzip, zstandard]"])
def test_a_python_without_zstd_refuses_a_file_that_names_it(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    assert loaded(text).warnings == []
    monkeypatch.setitem(sys.modules, "_zstd", None)
    with pytest.raises(ConfigError, match="this Python was built without it; write br or gzip"):
        loaded(text)


def test_a_python_without_zstd_accepts_the_default_and_other_algorithms(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "_zstd", None)
    assert loaded("[br, gzip]").warnings == []
    assert loaded("on").warnings == []
