"""The entries `cluster:NAME` of `include`, whose texts are stored in the cluster and not in files."""

import os
import re
from typing import Final

from balancer.config.model.config import SCHEME
from balancer.config.reading.files import Texts

NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9._-]{0,62}")
NAME_RULE: Final = "a name begins with a letter, and has at most 63 letters, digits, dots, dashes and underscores"


def shared_name(pattern: str) -> str | None:
    """Return the name in `cluster:NAME`, or None for a pattern of files."""
    return pattern.removeprefix(SCHEME) if pattern.startswith(SCHEME) else None


def shared_in(texts: Texts) -> dict[str, bytes | None]:
    """Return the text of each included shared configuration. None means that there was no version."""
    found: dict[str, bytes | None] = {}
    for pattern, files in texts.included.items():
        if (name := shared_name(os.fsdecode(pattern))) is not None:
            found[name] = files[0][1] if files else None
    return found


def with_shared_of(texts: Texts, earlier: Texts, name: str) -> Texts:
    """Return `texts`, in which the shared configuration `name` has its version of `earlier`."""
    pattern = os.fsencode(SCHEME + name)
    if pattern not in texts.included:
        return texts
    return Texts(texts.main, texts.included | {pattern: earlier.included.get(pattern, [])})


def awaited_in(texts: Texts) -> list[str]:
    """Return the included names without a version. While there is one, the configuration serves no traffic."""
    return [name for name, text in shared_in(texts).items() if text is None]
