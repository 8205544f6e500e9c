"""A short process that checks files with keys, so that the supervisor never loads cryptography.

It reads a list of contents in JSON from standard input, and writes a list with the problem of each, or "".
The name of this module must not change, because a running daemon starts it after the package was replaced.
"""

import sys

import msgspec

from balancer.protocols.logins.signatures import KeysError, KeySet


def problem_of(content: bytes) -> str:
    try:
        KeySet(content, is_file=True)
    except KeysError as error:
        return str(error)
    return ""


if __name__ == "__main__":
    contents = msgspec.json.decode(sys.stdin.buffer.read(), type=list[bytes])
    sys.stdout.buffer.write(msgspec.json.encode([problem_of(content) for content in contents]))
