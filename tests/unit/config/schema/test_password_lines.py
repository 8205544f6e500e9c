"""Lines with users and hashes, as Apache's and nginx's tools write them."""

import pytest

from balancer.config.schema.password_lines import kind_of, read_lines, summary

BCRYPT = b"$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC"
SHA512 = b"$6$u3fj0Fdh0LLdTVci$7dbGIm9EBgtyq3Ft9ImkxFrd0JjOqUKoKsjnTjXzs7ULryWTpSNG0g7lhh3PCXiw46GTn3whv2ovmuPD7OeTn/"
APR1 = b"$apr1$6VU106qm$yzDbqsdxO6wEE3RqPgtIW1"
SHA1 = b"{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="


@pytest.mark.parametrize(
    ("stored", "kind"),
    [
        (BCRYPT, "bcrypt"),
        (SHA512, "sha512"),
        (SHA512.replace(b"$6$", b"$6$rounds=10000$"), "sha512"),
        (b"$5$HNFjy6WDYpBcSmET$e2ZW1ElQytdX6Pb9rp/XvJZRPprWdg9YRZkHlQT4638", "sha256"),
        (APR1, "apr1"),
        (SHA1, "{SHA}"),
        (b"{SSHA}JmXbvLqdCTNJfNXmGJGGjdJOrSEzMjM0", "{SSHA}"),
        (b"{PLAIN}a:b c", "{PLAIN}"),
        (b"AcWiIfHrTJz7A", "crypt"),
        (b"password", ""),
        (b"$argon2id$v=19$m=65536,t=3,p=4$c2FsdA$aGFzaA", ""),
        (BCRYPT[:-1], ""),
    ],
)
def test_each_kind_of_hash_is_recognised(stored: bytes, kind: str) -> None:
    assert kind_of(stored) == kind


def test_the_users_of_a_file_are_read() -> None:
    content = b"\xef\xbb\xbf# staff\r\nann:" + BCRYPT + b"\r\n\r\n  bob:" + APR1 + b":Bob Smith\njos\xc3\xa9:" + SHA512
    found = read_lines(content)
    assert found.users == {b"ann": BCRYPT, b"bob": APR1, b"jos\xc3\xa9": SHA512}
    assert (found.wrong, found.doubts) == ((), ())


def test_users_are_read_from_a_file_that_windows_saved() -> None:
    lines = "# Büro\r\njürg:".encode() + BCRYPT + b"\r\n"
    assert read_lines(lines.decode().encode("utf-16")).users == {"jürg".encode(): BCRYPT}


def test_a_password_line_that_is_not_utf_8_causes_a_warning() -> None:
    found = read_lines("# Büro\njürg:".encode("cp1252") + BCRYPT + b"\nann:{PLAIN}gr\xfcn\nbob:" + BCRYPT)
    [doubt] = summary(found.doubts)
    assert doubt.startswith("lines 2, 3: not in UTF-8, but browsers send")


def test_problems_name_lines_and_never_their_content() -> None:
    lines = [
        b"ann:hunter2",
        b"hunter2",
        b":" + BCRYPT,
        b"bob:" + BCRYPT,
        b"bob:" + APR1,
        b"eve:" + SHA1,
        b"a\tb:" + APR1,
    ]
    found = read_lines(b"\n".join(lines), thorough=True)
    assert found.users == {b"bob": BCRYPT, b"eve": SHA1}
    assert [number for number, _ in found.wrong] == [1, 2, 3, 7]
    assert [number for number, _ in found.doubts] == [5, 6]
    texts = [*summary(found.wrong), *summary(found.doubts)]
    assert texts[0] == "line 1: no hash that the balancer can read; make a new one with `htpasswd -B FILE NAME`"
    assert texts[1].startswith("lines 2, 3: not of the form NAME:HASH")
    assert not any(word in text for text in texts for word in ("hunter2", "ann", "bob", "eve"))


def test_a_long_list_of_wrong_lines_is_shortened() -> None:
    assert list(summary(tuple((number, "wrong") for number in range(1, 9)))) == [
        "lines 1, 2, 3, 4, 5 and 3 more: wrong"
    ]


def test_slow_hashes_cause_a_warning() -> None:
    slow = [BCRYPT.replace(b"$05$", b"$16$"), SHA512.replace(b"$6$", b"$6$rounds=999999$")]
    found = read_lines(b"\n".join(b"%d:%b" % one for one in enumerate(slow)), thorough=True)
    assert [number for number, _ in found.doubts] == [1, 2]
