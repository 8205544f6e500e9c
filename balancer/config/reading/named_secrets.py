"""Finds out whether the secrets that a configuration names as `cluster:NAME` can be used.

Invariant: while a secret is missing, the configuration serves no traffic, because the secret may be part of a guard.
A secret that only side tasks need switches off only these.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from balancer.config.model.config import SCHEME
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.errors import Problem

_SIDE_TASKS: Final = ("notify", "tracing")
_NO_TOKEN: Final = (
    "the cluster encrypts its secrets with its token; add `token_file` to `coordination.embedded` or "
    "`coordination.etcd`. `balancer cluster token FILE` makes one"
)


class MissingSecret(NamedTuple):
    name: str
    section: str | int
    problem: Problem

    @property
    def stops_traffic(self) -> bool:
        return self.section not in _SIDE_TASKS


def find_missing(named: Collection[str], known: Collection[str], source: Source) -> list[MissingSecret]:
    """Return each use of a secret in `named` that is not `known`."""
    unknown = {SCHEME + name: name for name in named if name not in known}
    has_token = any(source.given(("coordination", kind, "token_file")) for kind in ("embedded", "etcd"))
    missing = []
    for path, text in _places(source.data(), (), unknown) if unknown else ():
        name = unknown[text]
        message = f"{text} is not among the secrets on this machine; store it with `balancer secret put {name} FILE`"
        problem = source.problem(path, message, warning=True) if has_token else source.problem(path, _NO_TOKEN)
        missing.append(MissingSecret(name, path[0], problem))
    return missing


def without_dependents(file: File, missing: Collection[MissingSecret]) -> File:
    """Leave out the sections that must not be used without the missing secrets."""
    emptied: dict[str, object] = {str(each.section): None for each in missing if not each.stops_traffic}
    if any(each.stops_traffic for each in missing):
        emptied |= {"listeners": {}, "routes": [], "pools": {}, "containers": None}
    return file.model_copy(update=emptied)


def _places(data: object, path: Path, texts: Collection[str]) -> Iterator[tuple[Path, str]]:
    if isinstance(data, dict):
        for key, value in data.items():
            if (*path, key) != ("include",):
                yield from _places(value, (*path, key), texts)
    elif isinstance(data, list):
        for index, value in enumerate(data):
            yield from _places(value, (*path, index), texts)
    elif isinstance(data, str) and data in texts:
        yield path, data
