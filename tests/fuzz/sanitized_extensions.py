"""`python -m tests.fuzz.sanitized_extensions`: build all C extensions with the sanitizers, and run their tests.

A compiler's warning, a sanitizer's report or a failed test fails the run. So does an extension that no test loads.
As a control, the sanitizer must find a planted read behind a buffer.
"""

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess

from tests.fuzz import sanitized

SEED = 20261229
INPUTS = {"quic": 12, "socket": 60, "backend": 1000, "client": 500, "disk": 150}
"""The size of each campaign of `sanitized.PEERS`. Campaigns also find lost memory."""
TESTS = (
    "tests/unit/protocols/http1/test_plain_heads_forms.py",
    "tests/property/test_plain_heads.py",
    "tests/property/test_field_lines.py",
    "tests/fuzz/test_plain_heads.py::test_llhttp_reads_each_plain_head_in_the_same_way",
    "tests/unit/protocols/http2",
    "tests/unit/proxy/files/disk/test_disks.py",
    "tests/unit/routing/rate_limits/test_shared_counts.py",
    "tests/unit/telemetry/test_access_line.py",
    "tests/unit/telemetry/test_line_formats.py",
    "tests/unit/transport/quic/test_streams.py",
    "tests/unit/transport/sockets/test_datagram_calls.py",
    "tests/unit/transport/sockets/test_direct_waiting.py",
    "tests/unit/transport/sockets/test_spare_sockets.py",
    "tests/unit/transport/sockets/test_transport_contract.py",
)
SELECTION = ("-m", "not (ci or full) or ci(unlisted=True)", "-k", "not uvloop and not return_their_pages")
"""uvloop's transports run none of our C code. The sanitizer's allocator distorts the count of resident pages."""
PLAIN_HEADS = "balancer.protocols.http1._plain_heads"
PLANTED_READ = ("Py_MIN(offset, size), end)", "Py_MIN(offset, size), end + 1)")
"""With this change, `head_end` reads one byte too many, and still returns the right results."""


def run_tests_here(folder: str) -> int:
    """Run TESTS in this process, which has loaded the sanitizer's library. Returns the exit status."""
    sanitized.use_builds(Path(folder))
    import pytest

    # A sanitizer writes to descriptor 2 and ends the process, so pytest must not capture that descriptor.
    status = pytest.main(["--capture=sys", "-n0", "-p", "no:cacheprovider", *SELECTION, *TESTS])
    fuzzed = {extension for extension, _ in sanitized.PEERS.values()}
    untested = set(sanitized.EXTENSIONS) - fuzzed - set(sys.modules)
    if untested:
        print(f"add tests of {', '.join(sorted(untested))} to TESTS")
        return 1
    return status


def parse_cut_heads_here(folder: str) -> None:
    sanitized.use_builds(Path(folder))
    from tests.fuzz.cut_heads import parse_prefixes  # it loads the extension

    parse_prefixes()


def _call_sanitized(function: Callable[[str], int | None], folder: Path) -> CompletedProcess[str]:
    code = f"import sys, {__spec__.name} as module; sys.exit(module.{function.__name__}(sys.argv[1]))"
    return sanitized.python("-c", code, str(folder))


def _find_planted_read(folder: Path) -> CompletedProcess[str]:
    """The result's status is 0 if the sanitizer reports the read."""
    folder.mkdir()
    for header in sanitized.EXTENSIONS[PLAIN_HEADS].parent.glob("*.h"):
        shutil.copy(header, folder)
    source = folder / "planted.c"
    source.write_text(sanitized.EXTENSIONS[PLAIN_HEADS].read_text().replace(*PLANTED_READ))
    sanitized.build(source, folder / f"{PLAIN_HEADS}.so")
    done = _call_sanitized(parse_cut_heads_here, folder)
    is_reported = "ERROR: AddressSanitizer" in done.stdout and "in head_end" in done.stdout
    done.returncode = int(not is_reported)
    return done


def _passes(name: str, check: Callable[[], CompletedProcess[str]]) -> bool:
    began = time.monotonic()
    done = check()
    result = "FAILED" if done.returncode else "passed"
    output = done.stdout if done.returncode or name == "tests" else ""
    print(f"{output}{name}: {result}, {time.monotonic() - began:.0f} s", flush=True)
    return done.returncode == 0


def main() -> int:
    """Return the exit status."""
    if not sanitized.runtime():
        sys.exit("gcc has no sanitizers here")
    cores = len(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory(prefix="balancer-sanitized-") as work, ThreadPoolExecutor(cores) as threads:
        folder = Path(work)
        targets = [folder / f"{extension}.so" for extension in sanitized.EXTENSIONS]
        list(threads.map(sanitized.build, sanitized.EXTENSIONS.values(), targets))
        print(f"{len(targets)} extensions built without a warning", flush=True)
        checks = {"tests": partial(_call_sanitized, run_tests_here, folder)}
        for peer in sanitized.PEERS:
            checks[f"campaign {peer}"] = partial(sanitized.run_built, folder, INPUTS[peer], SEED, peer=peer)
        checks["cut heads"] = partial(_call_sanitized, parse_cut_heads_here, folder)
        checks["report of a planted read"] = partial(_find_planted_read, folder / "planted")
        results = list(threads.map(_passes, checks, checks.values()))
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
