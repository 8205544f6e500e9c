"""The keys of a permission: from the words of a command to etcd's range, and back to words."""

import pytest
from click.testing import CliRunner

from balancer.cli.cluster.roles import keys_of, role


@pytest.mark.parametrize(
    ("key", "range_end", "words"),
    [
        (b"/a", b"", "the key /a"),
        (b"/a/", b"/a0", "the keys that begin with /a/"),
        (b"a\xff", b"b", "the keys that begin with a\N{REPLACEMENT CHARACTER}"),
        (b"a", b"\0", "the keys from a on"),
        (b"\0", b"\0", "all keys"),
        (b"", b"\0", "all keys"),
        (b"a", b"c", "the keys from a up to c, without c"),
        (b"a\x1b[2J", b"", "the key a?[2J"),
    ],
)
def test_a_range_of_keys_is_described_in_words(key: bytes, range_end: bytes, words: str) -> None:
    assert keys_of(key, range_end) == words


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["a", "b", "--from-key"], "exclude each other"),
        (["a", "--prefix", "--from-key"], "exclude each other"),
        (["a", ""], "END must be greater than KEY"),
        (["a", "a"], "END must be greater than KEY"),
        ([""], "for all keys, write --prefix ''"),
        (["", "a"], "for all keys, write --prefix ''"),
    ],
)
def test_an_invalid_range_of_keys_is_refused_before_a_member_is_asked(words: list[str], error: str) -> None:
    nowhere = ["--endpoints", "http://127.0.0.1:1"]
    result = CliRunner().invoke(role, ["revoke-permission", *nowhere, "app", *words])
    assert (result.exit_code, error in result.stderr) == (2, True)
