"""Reads and checks files of networks, and packs them for the workers. This takes too long for an event loop."""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from balancer.config.load import Loaded
from balancer.config.model import Config
from balancer.config.model.network_lists import FILE, is_file, network_files, network_lists
from balancer.daemon.loading.page_checks import parts_with_places
from balancer.daemon.loading.tls_checks import Finding, unreadable_because
from balancer.daemon.secret_files import read_named
from balancer.disk.text_encoding import EncodingError, decoded_lines
from balancer.errors import BalancerError
from balancer.protocols.http1.network_table import NetworkTable, pack
from balancer.protocols.http1.network_text import NETWORKS_MAX, parse_networks

FILE_BYTES: Final = 16 * 1024 * 1024  # room for NETWORKS_MAX usual lines
_COMMENT: Final = re.compile(rb"[#;][^\r\n\0]*")


class UnfitNetworksError(BalancerError):
    """A file of networks cannot be used."""


class NetworkFile(NamedTuple):
    packed: bytes
    ends_with_newline: bool


def read_networks(entry: str) -> NetworkFile:
    """Raises UnfitNetworksError."""
    path = entry.removeprefix(FILE)
    if unreadable := unreadable_because(path):
        raise UnfitNetworksError(unreadable)
    try:
        content = read_named(path, FILE_BYTES + 1)
        if len(content) > FILE_BYTES:
            advice = "remove comments, or join neighbours into larger networks"
            raise UnfitNetworksError(f"{path} is larger than {FILE_BYTES // 1024**2} MiB; {advice}")
        text = decoded_lines(content, _COMMENT)
        return NetworkFile(pack(parse_networks(text, path)), text.endswith("\n"))
    except EncodingError as error:
        raise UnfitNetworksError(f"{path}:{error.line}: {error}") from None
    except (OSError, ValueError) as error:
        raise UnfitNetworksError(str(error)) from None


def read_all_networks(config: Config, known: Mapping[str, bytes] = frozendict()) -> dict[str, bytes]:
    """Those in `known` are not read again. Raises UnfitNetworksError."""
    return {entry: known[entry] if entry in known else read_networks(entry).packed for entry in network_files(config)}


def excess(entry: str, packed: bytes, files: Mapping[str, bytes]) -> str:
    """Return why the new content of `entry` has no room beside the lists among `files`, or ""."""
    total = sum(NetworkTable(content).count for key, content in {**files, entry: packed}.items() if is_file(key))
    if total <= NETWORKS_MAX:
        return ""
    return f"with {entry.removeprefix(FILE)}, the files have {total:,} networks; at most {NETWORKS_MAX:,} are possible"


def check_network_files(loaded: Loaded) -> Iterator[Finding]:
    """Each finding points to the first key that names the file."""
    unchecked = set(network_files(loaded.config))
    files: dict[str, bytes] = {}
    for place, part in parts_with_places(loaded) if unchecked else ():
        for key, entries in network_lists(part):
            for entry in sorted(unchecked.intersection(entries)):
                unchecked.remove(entry)
                try:
                    files[entry] = read_networks(entry).packed
                except UnfitNetworksError as error:
                    yield (*place, key), str(error), False
                    continue
                if problem := excess(entry, files[entry], files):
                    yield (*place, key), problem, False
                    return
