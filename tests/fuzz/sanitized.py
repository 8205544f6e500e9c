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
import traceback
from collections import Counter
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.fuzz.numbered import Campaign

PROJECT = Path(__file__).parents[2]
EXTENSIONS = {
    ".".join(source.relative_to(PROJECT).with_suffix("").parts): source
    for source in sorted((PROJECT / "balancer").rglob("*.c"))
}
# For each peer, the extension that talks with it and the module with the campaign.
PEERS = {
    "client": ("balancer.protocols.http2._session", "tests.fuzz.http2_sessions"),
    "backend": ("balancer.protocols.http2._client", "tests.fuzz.http2_backends"),
    "socket": ("balancer.transport.sockets.layer._layer", "tests.fuzz.socket_layer"),
    "disk": ("balancer.proxy.files.disk._kernel_cache", "tests.fuzz.kernel_cache"),
    "quic": ("balancer.transport.quic._quic", "tests.fuzz.quic_connections"),
}
GROWTH = 100_000  # bytes that Python may keep in its caches
_FRAMES: list[object] = []  # the sanitizer cannot see that the interpreter refers to the objects of running frames
_WARNINGS = ("-Wall", "-Wextra", "-Werror", "-Wno-unused-parameter")  # libraries dictate the parameters of callbacks
_FLAGS = ("-g", "-O1", "-fsanitize=address,undefined", "-fno-sanitize-recover=undefined", "-fPIC", "-shared")


def runtime() -> str:
    """Return the file of the sanitizer's library that Python must load first, or "" if the compiler has none."""
    if shutil.which("gcc") is None:
        return ""
    found = subprocess.run(["gcc", "-print-file-name=libasan.so"], capture_output=True, text=True, check=True)
    path = found.stdout.strip()
    return path if os.path.isabs(path) else ""


def build(source: Path, target: Path, *flags: str) -> None:
    """Compile an extension with the sanitizers. A warning is an error."""
    headers = sysconfig.get_paths()["include"]
    subprocess.run(["gcc", *_FLAGS, *_WARNINGS, *flags, f"-I{headers}", source, "-o", target, "-ldl"], check=True)


class _BuildFinder:
    """An import hook for a folder whose files are named MODULE.so."""

    def __init__(self, folder: Path) -> None:
        self.files = {file.stem: file for file in folder.glob("*.so")}

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in self.files:
            return None
        return importlib.util.spec_from_file_location(name, self.files[name])


def use_builds(folder: Path) -> None:
    """Let this process import the extensions in `folder` instead of those in the package."""
    finder = _BuildFinder(folder)
    sys.meta_path.insert(0, finder)
    importlib.import_module("balancer")  # it blocks the names of extensions whose usual builds are outdated
    for name in finder.files:
        loaded = sys.modules.pop(name, None)
        assert loaded is None, f"{name} was imported too early"


def python(*arguments: str, quick: bool = False, leaks: bool = False) -> subprocess.CompletedProcess[str]:
    """Run Python with the sanitizer's library. With `leaks`, the process can search for lost memory.

    If not `quick`, the sanitizer also knows the bounds of Python's small objects. This takes twice as long.
    """
    frames = 8 if leaks else 0  # each allocation records them
    environ = os.environ | {
        "LD_PRELOAD": runtime(),
        "PYTHONMALLOC": "pymalloc" if quick else "malloc",
        "ASAN_OPTIONS": f"detect_leaks={int(leaks)}:leak_check_at_exit=0:malloc_context_size={frames}",
        # gcc 12's runtime guesses the bounds of thread-local storage, and a wrong guess crashes its search for leaks.
        "LSAN_OPTIONS": "intercept_tls_get_addr=0",
        "UBSAN_OPTIONS": "print_stacktrace=1",
    }
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, env=environ, cwd=PROJECT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def run(
    count: int, seed: int, library: str = "", *, quick: bool = False, peer: str = "client"
) -> subprocess.CompletedProcess[str]:
    """Run a campaign in another process. Its exit status is 0 if there was no finding."""
    extension, _ = PEERS[peer]
    with tempfile.TemporaryDirectory() as folder:
        build(EXTENSIONS[extension], Path(folder, f"{extension}.so"))
        return run_built(Path(folder), count, seed, library, quick=quick, peer=peer)


def run_built(
    folder: Path, count: int, seed: int, library: str = "", *, quick: bool = False, peer: str
) -> subprocess.CompletedProcess[str]:
    """Like `run`, with the extensions in `folder`."""
    options = {"compiled": folder, "library": library, "count": count, "seed": seed, "peer": peer}
    words = [f"--{name}={value}" for name, value in options.items()]
    # The search for lost memory does not see what Python's own allocator refers to.
    return python("-m", "tests.fuzz.sanitized", *words, quick=quick, leaks=not quick)


def _run_measured(campaign: Campaign, arguments: argparse.Namespace) -> tuple[Counter[str], bool]:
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
    use_builds(Path(arguments.compiled))
    ctypes.CDLL(None).__lsan_disable()  # `cryptography` loses some memory when it is imported
    campaign: Campaign = importlib.import_module(fuzzer).CAMPAIGN
    ctypes.CDLL(None).__lsan_enable()
    if arguments.library:
        sys.modules[module].load(arguments.library)
    campaign.run(arguments.seed, min(arguments.count, 1000))
    lost = ctypes.CDLL(None).__lsan_do_recoverable_leak_check
    _FRAMES.extend(frame for frame, _ in traceback.walk_stack(sys._getframe()))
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
