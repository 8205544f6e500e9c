"""`.ci/release` refuses an incomplete wheel."""

import os
import runpy
import sys
from pathlib import Path

import pytest


def test_a_release_notices_each_compiled_module_that_its_wheel_lacks(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])  # the script adds to it
    not_compiled = runpy.run_path(os.fspath(project / ".ci" / "release"))["not_compiled"]
    layer = "balancer/transport/sockets/layer/_layer"
    modules = not_compiled([])
    others = [f"{module}.cpython-311-x86_64-linux-gnu.so" for module in modules if module != layer]
    assert not_compiled([*others, f"{layer}.c", f"{layer}.pyi"]) == [layer]
    assert not_compiled([*others, f"{layer}.cpython-311-x86_64-linux-gnu.so"]) == []
