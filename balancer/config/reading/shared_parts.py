"""The entries `cluster:NAME` of `include`, whose texts are stored in the cluster and not in files."""

import os
from typing import Final

from balancer.config.model.config import SCHEME
from balancer.config.reading.files import Texts

SECRETS: Final = "_secrets"
"""All secrets together count as one shared configuration, which is included by naming a secret. It is no NAME."""


def title_of(name: str) -> str:
    return "the secrets" if name == SECRETS else SCHEME + name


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
    included = texts.included | {pattern: earlier.included.get(pattern, [])}
    if (secrets := os.fsencode(SCHEME + SECRETS)) in earlier.included:  # only that version may name a secret
        included.setdefault(secrets, earlier.included[secrets])
    return Texts(texts.main, included)


def awaited_in(texts: Texts) -> list[str]:
    """Return the included names and secrets without a version. While there is one, no traffic is served."""
    return [*_without_version(texts), *texts.missing_secrets]


def refusals_of(texts: Texts) -> list[str]:
    """Return why a balancer that serves traffic cannot change to `texts`."""
    advice = dict.fromkeys(_without_version(texts), "first store one with `balancer config push FILE`")
    for name in texts.missing_secrets:
        advice[name] = f"the configuration needs `balancer secret put {name} FILE` as long as it names this secret"
    return [f"{SCHEME}{name} has no version here, so all traffic would end; {text}" for name, text in advice.items()]


def side_tasks_lost(texts: Texts, in_use: Texts) -> list[str]:
    """Return why a reload to `texts` would switch off a side task. One that is off already may stay so."""
    return [
        f"{SCHEME}{name} has no version here, but `notify` or `tracing` names it; use `balancer secret put {name} FILE`"
        for name in texts.missing_side_secrets
        if name not in in_use.missing_side_secrets
    ]


def _without_version(texts: Texts) -> list[str]:
    return [name for name, text in shared_in(texts).items() if text is None and name != SECRETS]
