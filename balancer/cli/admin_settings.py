"""Reads from a configuration file only the keys that lead to its daemon.

The rest may be wrong, or need variables that only the daemon has. `reload` must still reach the daemon then.
"""

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from balancer.config.model import Admin
from balancer.config.reading.shorthands import child, text_at
from balancer.config.reading.spellings import respell
from balancer.config.reading.yaml_nodes import Node, Sequence, compose
from balancer.config.schema.scalars import substitute
from balancer.errors import ConfigError


class AdminSettings(NamedTuple):
    """A value is empty if the file lacks it, or if it cannot be known here."""

    runtime_dir: str = ""
    url: str = ""
    token_files: tuple[str, ...] = ()
    cluster_token: str = ""


def admin_settings(content: bytes, path: str, environ: Mapping[str, str]) -> AdminSettings:
    try:
        document = compose(content, path)
    except ConfigError:
        line = re.search(rb"(?m)^runtime_dir:.*", content)  # the slip is probably in another line
        if line is None or line[0] == content:
            return AdminSettings()
        return AdminSettings(admin_settings(line[0], path, environ).runtime_dir)
    respell(document, path)
    values = _Values(os.path.dirname(os.path.abspath(path)), environ)
    admin = child(document.root, "admin")
    token_files = (values.path(admin, key) for key in ("token_file", "read_token_file"))
    coordination = child(document.root, "coordination")
    cluster = child(coordination, "embedded") or child(coordination, "etcd")
    return AdminSettings(
        values.path(document.root, "runtime_dir"),
        values.url(admin),
        (*filter(None, token_files),),
        "" if child(admin, "token_file") is not None else values.path(cluster, "token_file"),
    )


class _Values(NamedTuple):
    base: str
    environ: Mapping[str, str]

    def text(self, section: Node | None, key: str) -> str:
        try:
            text = substitute(text_at(section, key), self.environ)
        except ValueError:
            return ""
        return text if text.isprintable() else ""

    def path(self, section: Node | None, key: str) -> str:
        text = self.text(section, key)
        return self._absolute(text) if text else ""

    def url(self, admin: Node | None) -> str:
        bind = child(admin, "bind")
        if bind is None:
            return f"http://{Admin().bind.text}"
        if isinstance(bind, Sequence) and bind.items:
            bind = bind.items[0]
        if path := self.path(bind, "path"):
            return f"unix:{path}"
        address = self.text(admin, "bind") or self.text(bind, "address")
        if address.startswith("unix:"):
            return f"unix:{self._absolute(address.removeprefix('unix:'))}"
        return f"http://{address}" if address else ""

    def _absolute(self, path: str) -> str:
        return os.path.normpath(os.path.join(self.base, path))
