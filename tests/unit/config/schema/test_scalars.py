"""Scalars: the types of YAML 1.2 core, and values with our units."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.schema.scalars import boolean, duration, integer, share, shown, size, substitute


@pytest.mark.parametrize("text", ["true", "True", "TRUE", "yes", "on"])
def test_all_spellings_of_true_are_accepted(text: str) -> None:
    assert boolean(text) is True


@pytest.mark.parametrize("text", ["false", "False", "FALSE", "No", "off"])
def test_all_spellings_of_false_are_accepted(text: str) -> None:
    assert boolean(text) is False


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("enabled", "write true"),
        ("1", "write true"),
        ("0", "write false"),
        ("maybe", "write true or false"),
    ],
)
def test_the_error_for_a_wrong_boolean_shows_a_correct_boolean(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        boolean(text)


@pytest.mark.parametrize(
    ("text", "value"),
    [("0", 0), ("0100", 100), ("-7", -7), ("+7", 7), ("0o17", 15), ("0x1F", 31), ("9" * 18, 10**18 - 1)],
)
def test_integers_have_the_forms_of_the_yaml_core_schema(text: str, value: int) -> None:
    assert integer(text) == value


@pytest.mark.parametrize(
    "text", ["1:30", "1_000", "1.5", "1.5e0", "1e-3", "1e99", "0b1", "٣", "", " 1", "9" * 30, "0o8", "-0x1", "ten"]
)
def test_invalid_integers_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="whole number"):
        integer(text)


@pytest.mark.parametrize(("text", "value"), [("1e+06", 1_000_000), ("1.5e+06", 1_500_000), ("2.0", 2), ("1E3", 1000)])
def test_integers_can_have_an_exponent_or_a_zero_after_the_dot(text: str, value: int) -> None:
    assert integer(text) == value


@pytest.mark.parametrize(
    ("parse", "text", "words"),
    [
        (integer, "10.000", "could mean 10 or 10000"),
        (integer, "1.500", "could mean 1.5 or 1500"),
        (size, "1.000 MiB", "could mean 1MiB or 1000MiB"),
    ],
)
def test_a_dot_that_may_separate_thousands_is_refused(parse: Callable[[str], object], text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        parse(text)


@pytest.mark.parametrize("text", ["1_000", "1,000", "1'000", "1 000"])
def test_the_error_for_a_number_with_separators_shows_only_its_digits(text: str) -> None:
    with pytest.raises(ValueError, match="such as 1000"):
        integer(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("250ms", 0.25),
        ("2s", 2.0),
        ("1.5m", 90.0),
        ("1h", 3600.0),
        ("0s", 0.0),
        ("5 s", 5.0),
        ("1m30s", 90.0),
        ("1h0m0s", 3600.0),
        ("1h 30m", 5400.0),
        ("1d", 86400.0),
        ("1d12h", 129600.0),
    ],
)
def test_durations_have_a_unit(text: str, seconds: float) -> None:
    assert duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("5", "write 5s"),
        ("2.5", "write 2.5s"),
        ("1:30", "such as 250ms"),
        ("5 sec", "units are ms, s, m, h and d"),
        ("-5s", "not a duration"),
        ("30s1m", "not a duration"),
        ("2 weeks", "such as 14d"),
        ("30 seconds", "such as 30s"),
        (" ", "not a duration"),
        ("", "not a duration"),
    ],
)
def test_the_error_for_a_wrong_duration_shows_a_correct_duration(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        duration(text)


@given(st.integers(min_value=0, max_value=10**9), st.sampled_from(["ms", "s", "m", "h"]))
def test_every_number_with_a_unit_is_a_duration(number: int, unit: str) -> None:
    factor = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}[unit]
    assert duration(f"{number}{unit}") == pytest.approx(number * factor)


@pytest.mark.parametrize(
    ("text", "value"), [("512B", 512), ("64KiB", 65536), ("1.5MiB", 1572864), ("2GiB", 2**31), ("1TiB", 2**40)]
)
def test_sizes_have_a_unit(text: str, value: int) -> None:
    assert size(text) == value


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("64", "write 64B"),
        ("64k", "did you mean 64KiB"),
        ("1Mb", "did you mean 1MiB"),
        ("5x", "units are B, KiB"),
        ("0.3B", "whole number of bytes"),
        ("big", "not a size"),
    ],
)
def test_the_error_for_a_wrong_size_shows_a_correct_size(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        size(text)


@pytest.mark.parametrize(("text", "value"), [("20%", 0.2), ("0%", 0.0), ("100%", 1.0), ("2.5%", 0.025), ("5 %", 0.05)])
def test_shares_are_percentages(text: str, value: float) -> None:
    assert share(text) == pytest.approx(value)


@pytest.mark.parametrize(("text", "right"), [("20", "write 20%"), ("101%", "0% to 100%"), ("0.2", "write 20%")])
def test_the_error_for_a_wrong_percentage_shows_a_correct_percentage(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        share(text)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("${A}", "one"),
        ("x${A}y${B}", "xoney"),
        ("${A:-two}", "one"),
        ("${B:-two}", "two"),
        ("${C:-}", ""),
        ("${C:-a:-b}", "a:-b"),
        ("$${A}", "${A}"),
        ("$$", "$"),
        ("^/a$", "^/a$"),
        ("$A", "$A"),
        ("${D}", "${A}"),
        ("Bearer ${E}", "Bearer secret"),
    ],
)
def test_variables_inside_the_value_of_a_variable_are_not_replaced(text: str, value: str) -> None:
    assert substitute(text, {"A": "one", "B": "", "D": "${A}", "E": "secret\n"}) == value


def test_the_error_for_a_missing_variable_without_a_default_names_it() -> None:
    with pytest.raises(ValueError, match=r"NOPE is not set; set it, or write \$\{NOPE:-default\}"):
        substitute("${NOPE}", {})


def test_a_variable_that_is_not_valid_utf8_is_refused() -> None:
    with pytest.raises(ValueError, match="is not UTF-8"):
        substitute("${A}", {"A": b"\xff".decode("utf-8", "surrogateescape")})


@pytest.mark.parametrize("text", ["${", "${}", "${A", "${1}", "${A-b}", "${A B}"])
def test_a_malformed_variable_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a variable"):
        substitute(text, {"A": "1"})


@given(st.text())
def test_text_without_a_dollar_sign_is_not_changed(text: str) -> None:
    clean = text.replace("$", "")
    assert substitute(clean, {}) == clean


def test_a_message_contains_the_value_in_a_short_printable_form() -> None:
    assert shown("a\x1b[2J\n") == "`a\\x1b[2J\\n`"
    assert len(shown("x" * 10_000)) < 100
