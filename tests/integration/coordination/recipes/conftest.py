"""The environment of programs that have only the client installed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.real_parts.programs import RECIPES_PYTHON, require_program


@pytest.fixture(scope="session")
def environ(project: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    programs = require_program(RECIPES_PYTHON).parent
    library = tmp_path_factory.mktemp("client")
    build = [sys.executable, "setup.py", "-q", "build_py", "--build-lib", str(library)]
    subprocess.run(build, cwd=project / ".ci/client", check=True)
    home = str(tmp_path_factory.mktemp("home"))  # gunicorn puts its control socket there
    path = f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    return {**os.environ, "PATH": path, "PYTHONPATH": str(library), "HOME": home, "XDG_RUNTIME_DIR": home}
