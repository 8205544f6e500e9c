"""Decodes the text files that users write: the configuration, password files, certificates, error pages, tokens, lists
of networks and foreign configurations. `secret_file` of sticky sessions and `peer_secret_file` are raw bytes.

A file is in UTF-8, UTF-16 or UTF-32, with or without a byte-order mark. The mark, or the zero bytes of a first
character in ASCII, tell which (YAML 1.2.2 section 5.2). JSON has the same rule, so `detect_encoding` applies it.
"""

import re
from codecs import BOM_UTF8
from json import detect_encoding


class EncodingError(ValueError):
    """The bytes are not valid text. `line` and `column` count from 1, and point behind the text `before`."""

    def __init__(self, before: str, message: str) -> None:
        super().__init__(message)
        lines = _with_newlines(before).split("\n")
        self.line = len(lines)
        self.column = len(lines[-1]) + 1


def decoded(data: bytes) -> str:
    """Decode `data` and remove the byte-order mark. Raises EncodingError."""
    encoding = detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding)
        name = encoding.removesuffix("-sig").upper()
        message = f"the byte 0x{error.object[error.start]:02x} is not {name}; save the file as UTF-8"
        raise EncodingError(before, message) from error
    if "\0" in text:
        message = "a zero byte is here, as in UTF-16; a program has probably added text in UTF-16; save all as UTF-8"
        raise EncodingError(text.partition("\0")[0], message)
    return text


def decoded_lines(data: bytes, comment: re.Pattern[bytes]) -> str:
    """Like `decoded`, but all lines end with `\\n`, and a comment may have any bytes, as nothing depends on it."""
    valid = comment.sub(lambda found: found[0].decode(errors="replace").encode(), as_utf8(data))
    return _with_newlines(decoded(valid))


def as_utf8(data: bytes) -> bytes:
    """Return the text in `data` in UTF-8, without a byte-order mark.

    If `data` is not valid text, its bytes stay, because the other lines of a PEM or password file are still usable.
    """
    try:
        return data.decode(detect_encoding(data)).encode()
    except UnicodeDecodeError:
        return data.removeprefix(BOM_UTF8)


def is_utf8(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True


def _with_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
