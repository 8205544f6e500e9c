"""Copies of the balancer's source, of this checkout, another one or a commit, each compiled in its own folder.

Invariant: a copy has the compiled parts of its own source. Those in a checkout may be older than the code beside them.
"""

import io
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

from loadtest.harness.processes import RunError, environment
from loadtest.harness.templates import LOADTEST

CHECKOUT = LOADTEST.parent
_LEFT_OUT = shutil.ignore_patterns(".*", "__pycache__", "*.so", "*.egg-info", "build", "dist", "tests", "loadtest")


def copy_source(version: str, target: Path, *, interpreted: bool = False) -> None:
    """Copy `version`, a checkout's path or a commit of this one, to `target`. Compile it as an installation does.

    With `interpreted`, only the C extensions are compiled, as in a clone. An installed program, VENV/bin/balancer, is
    copied as it is. Raises RunError.
    """
    if Path(version).is_file():
        package = _run([python_of(version), "-I", "-c", "import balancer; print(*balancer.__path__)"], CHECKOUT)
        shutil.copytree(package.decode().strip(), target / "balancer")
        return
    if Path(version, "balancer").is_dir():
        shutil.copytree(version, target, ignore=_LEFT_OUT)
    else:
        target.mkdir()
        unpack_commit(version, target)
    _run([sys.executable, "setup.py", "-q", "build_ext", "--inplace" if interpreted else "--build-lib=."], target)
    has_data_path = not interpreted and "DATA_PATH" in (target / "setup.py").read_text(encoding="utf-8")
    if has_data_path and not list(target.glob("balancer/data_path*.so")):
        raise RunError("the data path was not compiled; `pip install -v .` prints the reason")
    for source in target.glob("balancer/**/_*.c"):
        if not list(source.parent.glob(f"{source.stem}.*.so")):
            raise RunError(f"{source.name} was not compiled: apt-get install gcc libc6-dev")
    _run([sys.executable, "-m", "compileall", "-q", "balancer"], target)  # valgrind would make this slow


def unpack_commit(commit: str, target: Path, *paths: str) -> None:
    """Write the files of a commit to `target`, or only those below `paths`. Raises RunError."""
    archive = _run(["git", "-C", str(CHECKOUT), "archive", "--format=tar", commit, *paths], CHECKOUT)
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        opened.extraction_filter = getattr(tarfile, "data_filter", None)  # the Python of Debian 12 has none
        opened.extractall(target)


def python_of(version: str) -> str:
    """The Python that has the libraries of `version`. Raises RunError."""
    if not Path(version).is_file():
        return sys.executable
    python = Path(version).resolve().with_name("python")
    if not python.exists():
        raise RunError(f"{version} is not in a virtual environment: {python} is missing")
    return str(python)


def _run(argv: list[str], folder: Path) -> bytes:
    try:
        return subprocess.run(argv, cwd=folder, capture_output=True, check=True, env=environment()).stdout
    except FileNotFoundError as missing:
        raise RunError(f"{argv[0]} is not installed: apt-get install {argv[0]}") from missing
    except subprocess.CalledProcessError as failed:
        raise RunError(f"{' '.join(argv)}: {failed.stderr.decode(errors='replace').strip()}") from failed
