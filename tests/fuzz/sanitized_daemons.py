"""`python -m tests.fuzz.sanitized_daemons [PYTEST ARGUMENTS]`: test whole balancers whose C code has sanitizers.

The tests run in a copy of the checkout, with sanitized builds of all extensions. A sanitizer writes its report to
a file, and any such file fails the run. So a worker's crash is noticed even if its test passes.
"""

import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from tests.fuzz import sanitized
from tests.installed import copy_checkout

USUAL = (
    *("tests/unit/transport/sockets/test_datagram_calls.py", "tests/integration/udp/test_reply_address.py"),
    "tests/unit/transport/sockets/test_spare_sockets.py",
    *("tests/integration/udp/test_dns.py", "tests/conformance", "tests/integration/tls", "tests/integration/tcp"),
    *("tests/integration/http/test_exchanges.py", "tests/integration/http/test_large_bodies.py"),
    *("tests/integration/http/test_zero_copy.py", "tests/integration/sites/test_files.py"),
    *("tests/integration/http2/test_http2_like_http1.py", "tests/fuzz/test_endings.py"),
    "--ignore=tests/integration/tcp/test_stream_servers.py",  # PostgreSQL's initdb hangs with the sanitizer's library
    *("-k", "not uses_limited_memory"),  # the sanitizer holds back freed memory
)


def prepare(copy: Path, reports: Path) -> dict[str, str]:
    """Make the copy of the checkout. Returns the environment in which Python uses it."""
    environ = copy_checkout(copy)
    for extension, source in sanitized.EXTENSIONS.items():
        target = copy / (extension.replace(".", "/") + sysconfig.get_config_var("EXT_SUFFIX"))
        # gcc's sanitizer for undefined behaviour ignores `log_path`. The other one reports a trap as SIGILL.
        sanitized.build(source, target, "-fsanitize-undefined-trap-on-error")
    options = f"log_path={reports}/report:handle_sigill=1:detect_leaks=0:malloc_context_size=2:quarantine_size_mb=16"
    environ |= {"LD_PRELOAD": sanitized.runtime(), "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": options}
    asked = [sys.executable, "-m", "balancer", "--version"]
    version = subprocess.run(asked, check=True, capture_output=True, text=True, env=environ, cwd=copy).stdout
    if "socket_layer" in version:
        sys.exit(f"The socket layer does not serve: {version}")
    return environ


def main() -> int:
    """Return the exit status of pytest, or 1 if there is a report."""
    if not sanitized.runtime():
        sys.exit("gcc has no sanitizers here")
    with tempfile.TemporaryDirectory(prefix="balancer-sanitized-") as folder:
        copy = Path(folder, "checkout")
        environ = prepare(copy, Path(folder))
        pytest = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *(sys.argv[1:] or ("-n", "2", *USUAL))]
        status = subprocess.run(pytest, env=environ, cwd=copy).returncode
        reports = sorted(Path(folder).glob("report.*"))
        for report in reports:
            print(report.read_text(errors="replace"))
        print(f"{len(reports)} reports of the sanitizers")
        return 1 if reports else status


if __name__ == "__main__":
    sys.exit(main())
