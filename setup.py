"""What pyproject.toml cannot say.

The version, the examples, the compiled parts, a copy of libnghttp2, and no old files.
"""

import ctypes
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from pathlib import Path
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

sys.path.insert(0, str(Path(__file__).resolve().parent))  # an isolated build does not look here

from balancer.version import COMMIT, commit, version

COMPILE = os.environ.get("BALANCER_COMPILE", "")
"""With "required", a part that cannot be compiled fails the build. With "no", the data path stays interpreted."""
TRAINING = shlex.split(os.environ.get("BALANCER_TRAINING", ""))
"""The command for a profile-guided build. It gets a folder with the instrumented package, and must run a load on it."""
OPTIMISATION = os.environ.get("BALANCER_OPTIMISATION", "2")
"""gcc's level for the data path. With 0, it compiles in half the time, which suits tests but no measurement."""
CORES = os.cpu_count()

DATA_PATH = """
clock
transport/quic: server
transport/scheduling: timers turns
transport/sockets: acceptor datagrams sendfile splicing transports
transport/sockets/layer: handshake
transport/tls: handshake_queue
protocols/http1: body client_fields client_view field_lines forwarding framing host_fields ip_numbers loop_mark
       message network_sets network_table partial plain_heads proxy_fields request request_fields response target
       trusted_proxies
protocols: grpc
protocols/compression: accepted codings media_types response_fields
config/schema: pattern_matcher
telemetry: cells chosen_log line_formats line_queue logged_request
health: outage retry_budget
routing: backend_urls condition cors edits header_editor host_edits last_slash late_edits letter_case lookup_tables
       match named_parts networks path_beginnings private_responses restrictions rewrite shares table values
routing/rate_limits: client_tags
cache/rules: cache_status keys logins selection stored urls
cache/store: entry store
balancing: backend failover load_reader pool restart_wait retry_costs room sessions unary_methods waiters
balancing/strategies: adaptive least_connections random_choice rejections response_times round_robin strategy
       default_rotation first track_record two_choices weighted weighted_random weighted_turns
balancing/queue: board
balancing/overload: limiter long_pages places waste
proxy: server worker_context
proxy/downstream: client_connection client_connections client_handshake connection_server downstream handshake_failures
       handshakes http2_connection http2_stream listeners protocol_choice request_turns tcp_connection
       departed_client http3_connection multiplexed_connection stream_table tcp_exchange unread_responses
proxy/udp: choice plan port session session_report udp_attempt
proxy/files/disk: disks file_cache file_lookup known_tags media_types private_files stubs
proxy/files: file_responses file_stream folder guarded_files
proxy/cache: answers cached_response cached_route entry_stream fetch follower lookup ready_hit results
proxy/gates: identity_gate network_gate rate_limit_gate
proxy/plans: challenges preflights
proxy/logins: bearer_tokens identities own_path_table sessions token_gate
proxy/exchange: admission client_side encoded_body encoded_response exchange grpc_adapter late_fields listener_plan
       logged_refusal recorder report route_entry route_plan session_fields special_responses tracer tunnel upload
proxy/upstream: accounting affinity attempt backend_counters context dispatch hedge journal judging local_stream
       long_responses mirror own_request picker pool_plan pool_shares replay request requester session_codes
       session_cookies session_header buffered_response call_attempt client server_probes split_pins stopwatch stream
       wait_queue
proxy/upstream/connections: fastcgi http1 http2 http2_backend_stream http2_liveness http2_pool http2_window pool tcp
       upstream
"""
"""The modules that mypyc compiles: all that a usual request runs through, and the classes that inherit from those.
An interpreted class cannot inherit from a compiled one.
"""

C_LEVEL = "-O3"
"""The same for each Python. Those of distributions pass on -O2, at which gcc inlines and vectorises less."""
GROUP = "balancer.data_path"
DIRECT_CALLS = ["-fvisibility=hidden", "-fno-plt"]
"""Options of gcc and clang. Without them, each call between two compiled functions goes through a table of symbols."""
RECORD_PROFILE = ["-fprofile-generate", "-Wno-error"]
USE_PROFILE = [
    "-fprofile-use",
    "-fprofile-partial-training",  # otherwise, gcc optimises for size all that the training has not run
    "-fprofile-correction",  # another thread may be inside a function when the counts are written
    "-Wno-error",  # mypyc makes all warnings errors, but which ones appear depends on the counts
    "-Werror=missing-profile",
    "-Werror=coverage-mismatch",
]
PROFILE_MARK = "balancer/data_path.profiled"
"""An empty file by which .ci/release knows a profile-guided wheel."""
TOP_LEVEL = re.compile(rb"^char CPyDef_\w+___top_level__\(void\) \{", re.MULTILINE)
"""The function in which mypyc puts the statements of a module. These functions are a sixth of the C code."""


def data_path() -> list[str]:
    """Return the files of DATA_PATH."""
    files, folder = [], ""
    for word in DATA_PATH.split():
        if word.endswith(":"):
            folder = word[:-1] + "/"
        else:
            files.append(f"balancer/{folder}{word}.py")
    return files


def leave_top_level_unoptimised(source: Path) -> None:
    """It runs only once, at the import, and long functions cost gcc the most time."""
    attribute = b'#ifndef __clang__\n__attribute__((optimize("O0")))\n#endif\n'
    source.write_bytes(TOP_LEVEL.sub(lambda found: attribute + found[0], source.read_bytes()))


def fill_in_commit(folder: str) -> None:
    """Let the copy of the package in `folder` know its version."""
    copy = Path(folder, "balancer", "version.py")
    text = copy.read_text(encoding="utf-8")
    copy.unlink()  # it may be a link to the original
    copy.write_text(text.replace(f'COMMIT = "{COMMIT}"', f'COMMIT = "{commit()}"'), encoding="utf-8")


def c_extensions() -> list[Extension]:
    """Each C file of the package is one extension, and may include the headers beside it."""
    return [
        Extension(
            ".".join(source.with_suffix("").parts),
            [str(source)],
            depends=sorted(map(str, source.parent.glob("*.h"))),
            extra_compile_args=[C_LEVEL],
            libraries=["dl"] if sys.platform == "linux" else [],
            optional=COMPILE != "required",
        )
        for source in sorted(Path("balancer").rglob("*.c"))
    ]


def libnghttp2() -> dict[str, str]:
    """Return the library of this machine and its licence, each with its name in the package.

    Systems with a library of their own use that one, because it gets security updates.
    """
    library = "libnghttp2.so.14"
    licences = ("/usr/share/doc/libnghttp2-14/copyright", "/usr/share/licenses/libnghttp2/COPYING")  # Debian, Fedora
    licence = next(filter(Path.exists, map(Path, licences)), None)
    try:
        ctypes.CDLL(library)
        loaded = Path("/proc/self/maps").read_text(encoding="utf-8").split()
    except OSError:
        return {}
    files = [word for word in loaded if word.startswith("/") and library in word]
    return {files[0]: library, str(licence): "libnghttp2.LICENCE"} if files and licence else {}


class BuildModules(build_py):
    """All modules, config/ as balancer/examples, and libnghttp2; an editable install uses the files of the clone."""

    def run(self) -> None:
        """Build them."""
        super().run()
        if not self.editable_mode:
            fill_in_commit(self.build_lib)
            for source, target in self._examples().items():
                self.mkpath(str(Path(target).parent))
                self.copy_file(source, target)
            for source, name in libnghttp2().items():
                self.copy_file(source, str(Path(self.build_lib, "balancer", "protocols", "http2", name)))

    def get_source_files(self) -> list[str]:
        """What belongs into an archive of the sources."""
        return [*super().get_source_files(), *self._examples()]

    def _examples(self) -> dict[str, str]:
        """Each file with the place to which it goes."""
        files = sorted(file for file in Path("config").rglob("*") if file.suffix in (".yaml", ".json"))
        built = Path(self.build_lib, "balancer", "examples")
        return {str(file): str(built / file.relative_to("config")) for file in files}


class BuildDataPath(build_ext):
    """The extensions that mypyc made: a large one with all code, and a small one for each module."""

    profile_options: Sequence[str] = ()  # for the large extension

    def build_extensions(self) -> None:
        """Parse Python.h once for all small extensions, because that is nearly all of their work."""
        small = [extension for extension in self.extensions if len(extension.sources) == 1]
        folder = Path(self.build_temp, "python_header")
        folder.mkdir(parents=True, exist_ok=True)
        source = folder / "header.c"
        source.write_text("#include <Python.h>\n")
        (precompiled,) = self.compiler.compile(
            [str(source)], self.build_temp, extra_preargs=["-x", "c-header"], extra_postargs=small[0].extra_compile_args
        )
        shutil.move(precompiled, folder / "Python.h.gch")
        for extension in small:
            extension.include_dirs = [str(folder), *extension.include_dirs]
        super().build_extensions()

    def build_extension(self, ext: Extension) -> None:
        """Compile the sources of an extension side by side, because there are many and each takes seconds."""
        if len(ext.sources) > 1:
            self._precompile_headers(ext)
            # With the largest first, no core is idle at the end. The linker gets the original order.
            by_size = sorted(ext.sources, key=os.path.getsize, reverse=True)
            with ThreadPoolExecutor(CORES) as threads:
                objects = {source: threads.submit(self._compile, source, ext) for source in by_size}
            ext.extra_objects = [objects[source].result() for source in ext.sources]
            ext.extra_link_args = [*ext.extra_link_args, *self.profile_options]
            ext.sources = []
        super().build_extension(ext)

    def _precompile_headers(self, extension: Extension) -> None:
        """Parse the declarations of all modules once, and not for each module. The machine code stays the same.

        gcc reads HEADER.gch in place of a source's first header. Other compilers ignore that file.
        """
        folder = Path(extension.include_dirs[1], "balancer")
        source = folder / "headers.c"
        source.write_text('#include "__native_data_path.h"\n#include "__native_internal_data_path.h"\n')
        target = folder / "__native_data_path.h.gch"
        target.unlink(missing_ok=True)  # that of the instrumented build
        precompiled = self._compile(str(source), extension, language="c-header")
        shutil.move(precompiled, target)

    def _compile(self, source: str, extension: Extension, language: str = "c") -> str:
        headers = [*extension.include_dirs, f"{extension.include_dirs[1]}/balancer"]  # mypyc forgets the second folder
        options = [*extension.extra_compile_args, *DIRECT_CALLS, *self.profile_options]
        (made,) = self.compiler.compile(
            [source], self.build_temp, include_dirs=headers, extra_preargs=["-x", language], extra_postargs=options
        )
        return str(made)


class BuildExtensions(build_ext):
    """The C extensions and the data path. Unless COMPILE requires them, the install goes on without those that fail.

    In a clone, those of an earlier build go first: their sources may have been others. The data path stays interpreted
    there, because a compiled module hides later changes of its source.
    """

    def run(self) -> None:
        """Build them."""
        for extension in self.extensions if self.inplace else ():
            Path(self.get_ext_fullpath(extension.name)).unlink(missing_ok=True)
        super().run()
        works = any(Path(self.get_ext_fullpath(extension.name)).exists() for extension in self.extensions)
        if works and not self.inplace and COMPILE != "no":
            try:
                self._compile_data_path()
            # mypyc ends the process if a module cannot be compiled.
            except (Exception, SystemExit) as problem:
                if COMPILE == "required" or TRAINING:
                    raise
                print(f"warning: the data path stays interpreted: {problem!r}", file=sys.stderr)

    def _compile_data_path(self) -> None:
        """Compile all modules of DATA_PATH or none."""
        from mypyc.build import mypycify

        folder = Path(self.build_temp, "data_path")
        options = ["--config-file=", "--explicit-package-bases", "--ignore-missing-imports"]
        sources, built = folder / "sources", folder / "built"
        extensions = mypycify(
            [*options, *data_path()],
            group_name=GROUP,
            multi_file=True,
            opt_level=OPTIMISATION,
            debug_level="0",
            target_dir=str(sources),
        )
        for source in sources.rglob("*.c"):
            leave_top_level_unoptimised(source)
        if TRAINING:
            # gcc keeps the counts beside each object file, so both builds use the same sources and `build_temp`.
            instrumented = shutil.copytree(self.build_lib, folder / "instrumented")
            self._build(extensions, instrumented, RECORD_PROFILE)
            subprocess.run([*TRAINING, instrumented], check=True)
            self._build(extensions, built, USE_PROFILE)
            (built / PROFILE_MARK).touch()
        else:
            self._build(extensions, built)
        shutil.copytree(built, self.build_lib, dirs_exist_ok=True)

    def _build(self, extensions: list[Extension], target: Path, profile_options: Sequence[str] = ()) -> None:
        self.distribution.ext_modules = deepcopy(extensions)  # the command changes them
        command = BuildDataPath(self.distribution)
        command.build_temp, command.build_lib = self.build_temp, str(target)
        command.profile_options = profile_options
        command.ensure_finalized()
        command.run()

    def get_source_files(self) -> list[str]:
        """What belongs into an archive of the sources."""
        return [*super().get_source_files(), *(header for one in self.extensions for header in one.depends)]


class SourceArchive(sdist):
    """The sources, which have no git to ask any more."""

    def make_release_tree(self, base_dir: str, files: Any) -> None:
        """Copy them."""
        super().make_release_tree(base_dir, files)
        fill_in_commit(base_dir)


with tempfile.TemporaryDirectory(prefix="balancer-build-") as build_folder:
    setup(
        version=version(),
        ext_modules=c_extensions(),
        cmdclass={"build_py": BuildModules, "build_ext": BuildExtensions, "sdist": SourceArchive},
        # Not `build`: setuptools puts into a wheel whatever an earlier build left there.
        options={"build": {"build_base": build_folder, "parallel": CORES}},
    )
