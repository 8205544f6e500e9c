"""The path of the configuration file as the user knows it. The state folder is named after it.

Links are not resolved: in Kubernetes, or with a link `current`, each version of the file is another target.
The keeper imports this module, so it must stay small.
"""

import os
from collections.abc import Mapping, MutableMapping
from itertools import islice

_VARIABLE = "BALANCER_GIVEN_PATH"
_NAMES_MAX = 1000  # a huge folder must not delay the start


def remember(config_path: str, environ: MutableMapping[str, str]) -> None:
    """Keep the path for successors. When they start, the shell's name of the current folder may lead elsewhere."""
    environ[_VARIABLE] = _absolute(config_path, environ)


def find(config_path: str, environ: Mapping[str, str]) -> str:
    return environ.get(_VARIABLE) or _absolute(config_path, environ)


def through_link(path: str) -> str | None:
    """Return /app/current/a.yaml for /app/releases/7/a.yaml, if a folder above the file has such a link.

    This is good enough for advice, but not for the name of the state folder, because links come and go.
    """
    folder = os.path.dirname(path)
    if os.path.realpath(folder) != folder:
        return None  # the path has its link already
    while folder != os.path.dirname(folder):
        folder = os.path.dirname(folder)
        for link in _links_in(folder):
            target = os.path.realpath(link)
            if len(target) > len(folder) and path.startswith(f"{target}/"):
                return link + path.removeprefix(target)
    return None


def _links_in(folder: str) -> list[str]:
    try:
        with os.scandir(folder) as entries:
            return sorted(entry.path for entry in islice(entries, _NAMES_MAX) if entry.is_symlink())
    except OSError:  # the daemon's user need not be able to list the folders above its file
        return []


def _absolute(path: str, environ: Mapping[str, str]) -> str:
    """Only PWD has the links of the current folder. It is wrong if a program other than a shell changed the folder."""
    with_links = os.path.abspath(os.path.join(environ.get("PWD", ""), path))
    return with_links if os.path.realpath(with_links) == os.path.realpath(path) else os.path.abspath(path)
