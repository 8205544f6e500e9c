"""The limits for the files of a configuration, and the types with which the caller of `load` passes them."""

from collections.abc import Callable, Sequence

import msgspec

BYTES_MAX = 4 * 1024 * 1024  # bytes of all files together; 20,000 backends need 1 MiB
# The maximum number of included files. Reading this many files takes less than a second. Even a setup with one file per
# site stays below the limit.
FILES_MAX = 1000

type Found = tuple[str, bytes]  # the name of a file, for messages, and its content
type Reader = Callable[[str], Sequence[Found]]  # returns the files that match a pattern of `include`, sorted


class Texts(msgspec.Struct, frozen=True):
    """All files of a configuration, as they were read. `included` has the names and contents for each pattern.

    Patterns and names are bytes, because a path need not be UTF-8. `missing_secrets` keep all traffic from being
    served. `missing_side_secrets` only switch off the side tasks that name them.
    """

    main: bytes = b""
    included: dict[bytes, list[tuple[bytes, bytes]]] = {}
    named_secrets: tuple[str, ...] = ()
    missing_secrets: tuple[str, ...] = ()
    missing_side_secrets: tuple[str, ...] = ()


class UnreadableError(Exception):
    """An included file cannot be read. The message has the reason."""


def nothing_found(_pattern: str) -> Sequence[Found]:
    return ()
