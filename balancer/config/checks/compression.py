"""Checks the compression of responses: whether this Python has zstd, and the media types."""

from collections.abc import Iterator
from importlib.util import find_spec

from balancer.config.model.compression import is_compressed_type
from balancer.config.reading.source import Path, Source
from balancer.config.schema.compression import Compression
from balancer.config.schema.file import File
from balancer.errors import Problem


def check_compression(file: File, source: Source) -> Iterator[Problem]:
    for name, listener in file.listeners.items():
        yield from _section(listener.compress, ("listeners", name, "compress"), source)
    for index, route in enumerate(file.routes):
        yield from _section(route.compress, ("routes", index, "compress"), source)


def _section(section: Compression | None, place: Path, source: Source) -> Iterator[Problem]:
    if section is None:
        return
    # Of the default algorithms, workers leave out zstd if Python lacks it.
    if "algorithms" in section.model_fields_set and "zstd" in section.algorithms and find_spec("_zstd") is None:
        yield source.problem(
            (*place, "algorithms", section.algorithms.index("zstd")),
            "zstd needs the module compression.zstd, and this Python was built without it; write br or gzip",
        )
    if not section.types and not source.damaged((*place, "types")):
        yield source.problem((*place, "types"), "is empty, so nothing is compressed; remove it, or write compress: off")
    for index, name in enumerate(section.types):
        if is_compressed_type(name):
            yield source.problem(
                (*place, "types", index),
                f"has no effect: {name} is compressed already, so it is never compressed again; remove it",
                warning=True,
            )
