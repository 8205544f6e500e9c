"""Answers of the process that reads the configuration. The process and the supervisor both import this module.

Invariant: this module imports neither asyncio nor anything else that only the supervisor needs, because every reload
may start the process.
"""

import msgspec

from balancer.config.model import Config
from balancer.config.model.config import RootPaths
from balancer.config.reading.files import Texts
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.tls_files import TlsFiles

LENGTH = 4  # the number of bytes for the length at the beginning of each message (little-endian)


class Replacements(msgspec.Struct, frozen=True):
    """A question for `read_replaced`, with the rights of the configuration in use."""

    wanted: list[TlsFiles | str]
    group: int
    root_paths: RootPaths


class Sources(msgspec.Struct, frozen=True):
    """A question: load the files with these shared configurations, or else load `texts` and read no file for them.

    `pushed` names the shared configuration whose text the cluster has never stored, so that no mistake is tolerated.
    """

    shared: dict[str, bytes] = {}
    texts: Texts | None = None
    pushed: str = ""
    folders_in_use: frozenset[str] = frozenset()  # routes serve these already, so they may be missing
    memo: bytes = b""  # that of the last `GoodConfig`
    replacements: Replacements | None = None  # if set, this is the whole question


class Included(msgspec.Struct, frozen=True):
    """The absolute paths of included files. `filled` have settings. `blank` have neither settings nor comments."""

    filled: frozenset[str] = frozenset()
    blank: frozenset[str] = frozenset()

    def emptied_since(self, before: Included) -> list[str]:
        """Return a problem for each file that has lost its content.

        `generator > site.yaml` empties the file first. The site and its access rules must not vanish meanwhile.
        """
        advice = "is empty now, and may still be being written; to remove its sites, delete it or leave a comment in it"
        return [f"{path}: {advice}" for path in sorted(self.blank & before.filled)]


class GoodConfig(msgspec.Struct, frozen=True, tag=True):
    """The file can be used. `warnings` describes settings that are probably mistakes. `files` has the contents of the
    TLS files and error pages in the configuration, by path.

    `disabled` are the routes that `config` leaves out, because they have `enabled: false`.
    """

    config: Config
    warnings: tuple[str, ...] = ()
    files: dict[str, bytes] = {}
    disabled: tuple[str, ...] = ()
    included: Included = Included()
    texts: Texts = Texts()
    memo: bytes = b""  # makes the next load cheaper; see `config.excerpt`


class BadConfig(msgspec.Struct, frozen=True, tag=True):
    """The file cannot be used. `problems` has one text for each problem."""

    problems: tuple[str, ...]


Answer = GoodConfig | BadConfig | FileContents
