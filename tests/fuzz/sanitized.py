"""`python -m tests.fuzz.sanitized`: fuzz C code with the sanitizers for addresses and undefined behaviour.

This compiles `balancer/protocols/http2/_session.c` with the sanitizers, and runs `tests.fuzz.http2_sessions` with it in
another process, which also checks that no memory is lost. `--peer backend` does the same with `_client.c` and
`tests.fuzz.http2_backends`, and `--peer socket` with the socket layer and `tests.fuzz.socket_layer`.
`--peer disk` checks `_kernel_cache.c` with `tests.fuzz.kernel_cache`, and `--peer quic` checks `_quic.c` with
`tests.fuzz.quic_connections`.

The system's libnghttp2 has no sanitizers. To check it too, compile its sources as below, and name the result with
`--library`:

    gcc -g -O1 -fsanitize=address,undefined -fPIC -shared lib/*.c -o libnghttp2.so.14 ...
"""

import argparse
import ctypes
import gc
import importlib.util
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.fuzz.numbered import Campaign

PROJECT = Path(__file__).parents[2]
# For each peer, the extension that talks with it and the module with the campaign.
PEERS = {
    "client": ("balancer.protocols.http2._session", "tests.fuzz.http2_sessions"),
    "backend": ("balancer.protocols.http2._client", "tests.fuzz.http2_backends"),
    "socket": ("balancer.transport.sockets.layer._layer", "tests.fuzz.socket_layer"),
    "disk": ("balancer.proxy.files.disk._kernel_cache", "tests.fuzz.kernel_cache"),
    "quic": ("balancer.transport.quic._quic", "tests.fuzz.quic_connections"),
}
GROWTH = 100_000  # bytes that Python may keep in its caches
_FLAGS = ("-g", "-O1", "-fsanitize=address,undefined", "-fno-sanitize-recover=undefined", "-fPIC", "-shared")


def runtime() -> str:
    """Return the file of the sanitizer's library that Python must load first, or "" if the compiler has none."""
    if shutil.which("gcc") is None:
        return ""
    found = subprocess.run(["gcc", "-print-file-name=libasan.so"], capture_output=True, text=True, check=True)
    path = found.stdout.strip()
    return path if os.path.isabs(path) else ""


def build(extension: str, target: str, *flags: str) -> None:
    """Compile the module `extension` with the sanitizers, into the file `target`."""
    source, headers = PROJECT / f"{extension.replace('.', '/')}.c", sysconfig.get_paths()["include"]
    subprocess.run(["gcc", *_FLAGS, *flags, f"-I{headers}", source, "-o", target, "-ldl"], check=True)


def run(
    count: int, seed: int, library: str = "", *, quick: bool = False, peer: str = "client"
) -> subprocess.CompletedProcess[str]:
    """Run a campaign in another process. Its exit status is 0 if there was no finding.

    If not `quick`, the sanitizer also knows the bounds of Python's small objects. This takes twice as long.
    """
    with tempfile.TemporaryDirectory() as folder:
        compiled = f"{folder}/extension.so"
        build(PEERS[peer][0], compiled)
        options = {"compiled": compiled, "library": library, "count": count, "seed": seed, "peer": peer}
        return subprocess.run(
            [sys.executable, "-m", "tests.fuzz.sanitized", *(f"--{name}={value}" for name, value in options.items())],
            env={
                **os.environ,
                "LD_PRELOAD": runtime(),
                "PYTHONMALLOC": "pymalloc" if quick else "malloc",
                # The search for lost memory does not see what Python's own allocator refers to.
                "ASAN_OPTIONS": f"detect_leaks={int(not quick)}:leak_check_at_exit=0:malloc_context_size=8",
                "UBSAN_OPTIONS": "print_stacktrace=1",
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )


def _run_measured(campaign: "Campaign", arguments: argparse.Namespace) -> tuple[Counter[str], bool]:
    """Run the campaign. Returns its labels, and whether more memory is allocated afterwards."""
    allocated = ctypes.CDLL(None).__sanitizer_get_current_allocated_bytes
    allocated.restype = ctypes.c_size_t
    gc.collect()
    before = allocated()
    labels = campaign.run(arguments.seed, arguments.count)
    gc.collect()
    grown = allocated() - before
    if grown > GROWTH:
        print(f"{grown} bytes more are allocated than before")
    return labels, grown > GROWTH


def _run_here(arguments: argparse.Namespace) -> int:
    """Run the campaign in this process, which has loaded the sanitizer's library."""
    module, fuzzer = PEERS[arguments.peer]
    assert module.rpartition(".")[0] not in sys.modules  # otherwise it may already use the extension without sanitizers
    spec = importlib.util.spec_from_file_location(module, arguments.compiled)
    assert spec is not None
    assert spec.loader is not None
    compiled = sys.modules[module] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(compiled)
    ctypes.CDLL(None).__lsan_disable()  # `cryptography` loses some memory when it is imported
    campaign: Campaign = importlib.import_module(fuzzer).CAMPAIGN
    ctypes.CDLL(None).__lsan_enable()
    if arguments.library:
        compiled.load(arguments.library)
    campaign.run(arguments.seed, min(arguments.count, 1000))
    lost = ctypes.CDLL(None).__lsan_do_recoverable_leak_check
    lost()  # what Python itself loses, which is reported only once
    labels, grows = _run_measured(campaign, arguments)
    if lost() or grows:  # no number is alive here: the sanitizer does not see what Python's frames refer to
        return 1
    print(f"{arguments.count} inputs of seed {arguments.seed}, no finding")
    for label, number in sorted(labels.items()):
        print(f"  {label}: {number}")
    return 0


def main() -> int:
    """Run what the command line says. Returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.sanitized", description=__doc__)
    parser.add_argument("--count", type=int, default=20_000, help="inputs (20000)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--peer", choices=PEERS, default="client", help="whose data is damaged (client)")
    parser.add_argument("--library", default="", help="a libnghttp2.so.14 with sanitizers")
    parser.add_argument("--quick", action="store_true", help="do not check small objects of Python")
    parser.add_argument("--compiled", default="", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.compiled:
        return _run_here(arguments)
    done = run(arguments.count, arguments.seed, arguments.library, quick=arguments.quick, peer=arguments.peer)
    print(done.stdout)
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
