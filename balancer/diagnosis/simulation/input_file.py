"""Opens the file of `balancer simulate`, and finds out whether it is a load, or whose access log it is."""

import codecs
import gzip
import io
import re
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final, TextIO

from balancer.config import model
from balancer.config.reading.files import BYTES_MAX
from balancer.diagnosis.simulation.access_log import Log, LogError, read_log
from balancer.diagnosis.simulation.described_load import parse_load
from balancer.diagnosis.simulation.load import Load
from balancer.diagnosis.simulation.proxy_logs.reading import Format, format_of, read_proxy_log

_STDIN: Final = 0  # its file descriptor
LINE_MAX: Final = 64 * 1024  # characters; the balancer cuts long targets, so its lines are much shorter
_VOTES: Final = 200  # this many requests decide whose log it is, because a single line can look like another format
_GZIP: Final = b"\x1f\x8b"
_is_log = re.compile(r'"total_ms" ?:|(?<!\S)total_ms=').search
_is_load = re.compile(r"""^[\s{]{0,20}["']?(duration|rates?|deadline|backends)["']? ?:""", re.MULTILINE).search
_is_configuration = re.compile(r"^(listeners|pools):", re.MULTILINE).search
_NEITHER: Final = (
    "this is neither a described load nor an access log of nginx, HAProxy, Caddy, Traefik or the balancer. A load has "
    "the keys duration, rate and backends. A log of the balancer needs the format json or logfmt, with the fields "
    "time, pool, backend, status and total_ms. HAProxy needs `option httplog` in place of a `log-format`, and nginx "
    "the combined format with rt=$request_time at its end"
)


def read_input(path: str, pool: str | None, configured: Sequence[model.Pool] = ()) -> Load | Log:
    """Read a file, which may be packed with gzip. The path `-` means stdin. `pool` is as for `read_log`. `configured`
    has the pools in which the backends of another proxy are looked for. Raises LogError and ConfigError.
    """
    try:
        with open(_STDIN if path == "-" else path, "rb", closefd=path != "-") as file, _as_text(file) as text:
            return _read(text, path, pool, configured)
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise LogError(f"the packed file is damaged or incomplete: {error}") from None
    except OSError as error:
        raise LogError(f"cannot be read: {error.strerror}") from None


def _as_text(file: io.BufferedReader) -> TextIO:
    unpacked = gzip.GzipFile(fileobj=file) if file.peek(2).startswith(_GZIP) else file
    # PowerShell writes UTF-16 when it redirects the output of a program.
    is_wide = unpacked.peek(2).startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return io.TextIOWrapper(unpacked, "utf-16" if is_wide else "utf-8-sig", errors="replace")


def _read(file: TextIO, path: str, pool: str | None, configured: Sequence[model.Pool]) -> Load | Log:
    beginning = file.read(BYTES_MAX) + file.readline(LINE_MAX)
    if _is_configuration(beginning):
        raise LogError("this is a configuration; pass it with --config, and pass an access log or a load as FILE")
    for form, _ in Counter(islice(_formats(beginning), _VOTES)).most_common(1):
        texts = chain(_lines(io.StringIO(beginning)), _lines(file))
        return read_log(texts, pool) if form is None else read_proxy_log(texts, form, pool, configured)
    if not beginning.strip():
        raise LogError("the file is empty; pass an access log or a described load")
    if _is_load(beginning) or path.endswith((".yaml", ".yml")):
        return parse_load(beginning.encode(), path)
    raise LogError(_NEITHER)


def _formats(beginning: str) -> Iterator[Format | None]:
    """Yield the format of each line that looks like a request. None is the balancer's own format."""
    for text in _lines(io.StringIO(beginning)):
        if _is_log(text):
            yield None
        elif form := format_of(text):
            yield form


def _lines(file: TextIO) -> Iterator[str]:
    """Yield the lines. A line that is too long is yielded in several parts. Such parts are not valid log lines."""
    while line := file.readline(LINE_MAX):
        yield line
