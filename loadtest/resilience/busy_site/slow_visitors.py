"""Two visitors on slow links use a gunicorn with two workers, while others ask for a quick page.

All proxies have their defaults. All times are a fifth of the usual ones, also gunicorn's timeout.
"""

import asyncio
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import uvloop

from loadtest.harness.processes import RunError
from loadtest.harness.proxies import OURS, PEERS
from loadtest.resilience.busy_site.application import EXPORT_BYTES
from loadtest.resilience.busy_site.run import PROCESSES, is_served, start_gunicorn, start_proxy

CONTESTANTS = (OURS, *PEERS)
SLOW_VISITORS = PROCESSES
SECONDS = 12  # of each slow transfer
WORKER_TIMEOUT = 6
PHOTO_BYTES = 900_000
PAGES = 20
PATIENCE = 2.0  # seconds after which the visitor of a page leaves
_PIECES = 100  # of a slow transfer
_FIRST_PAGE_PATIENCE = 60.0


class Result(NamedTuple):
    transfers: int  # that were complete
    pages: int


async def _download(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float) -> bool:
    writer.write(b"GET /export HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await reader.readuntil(b"\r\n\r\n")
    for _ in range(_PIECES):
        await reader.readexactly(EXPORT_BYTES // _PIECES)
        await asyncio.sleep(seconds / _PIECES)
    return True


async def _upload(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float) -> bool:
    writer.write(b"POST /photo HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % PHOTO_BYTES)
    for _ in range(_PIECES):
        await asyncio.sleep(seconds / _PIECES)
        writer.write(bytes(PHOTO_BYTES // _PIECES))
        await writer.drain()
    return (await reader.readline()).startswith(b"HTTP/1.1 200 ")


type Transfer = Callable[[asyncio.StreamReader, asyncio.StreamWriter, float], Awaitable[bool]]
TRANSFERS: dict[str, Transfer] = {
    f"download {EXPORT_BYTES // 1_000_000} MB": _download,
    f"upload {PHOTO_BYTES // 1000} KB": _upload,
}


def measure(balancer: Sequence[str], programs: Mapping[str, str], seconds: float) -> dict[tuple[str, str], Result]:
    """Return the results by transfer and contestant. Each of them has its own site. Raises RunError."""
    return {
        (name, contestant): _measure_site(contestant, balancer, programs, transfer, seconds)
        for name, transfer in TRANSFERS.items()
        for contestant in CONTESTANTS
    }


def _measure_site(
    contestant: str, balancer: Sequence[str], programs: Mapping[str, str], transfer: Transfer, seconds: float
) -> Result:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="slow-visitors-")))
        folder.chmod(0o755)  # the workers of nginx write their temporary files below it
        backend = start_gunicorn(stack, programs["gunicorn"], folder, "--timeout", str(WORKER_TIMEOUT))
        port = start_proxy(stack, contestant, balancer, programs, folder=folder, backends=[backend])
        return uvloop.run(_visit(port, transfer, seconds))


async def _visit(port: int, transfer: Transfer, seconds: float) -> Result:
    if not await is_served(port, 0, _FIRST_PAGE_PATIENCE):
        raise RunError(f"the proxy at port {port} serves no page")
    transfers = [asyncio.create_task(_is_complete(port, transfer, seconds)) for _ in range(SLOW_VISITORS)]
    await asyncio.sleep(seconds / 12)
    pages = []
    for _ in range(PAGES):
        pages.append(asyncio.create_task(is_served(port, 0, PATIENCE)))
        await asyncio.sleep(seconds / 3 / PAGES)
    return Result(sum(await asyncio.gather(*transfers)), sum(await asyncio.gather(*pages)))


async def _is_complete(port: int, transfer: Transfer, seconds: float) -> bool:
    try:
        async with asyncio.timeout(seconds + _FIRST_PAGE_PATIENCE):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                return await transfer(reader, writer, seconds)
    except TimeoutError, ConnectionError, asyncio.IncompleteReadError, RuntimeError:  # uvloop's write after a reset
        return False
