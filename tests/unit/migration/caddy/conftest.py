"""Fixtures that import a Caddyfile."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported


@pytest.fixture
def whole(tmp_path: Path):  # type: ignore[no-untyped-def]
    return lambda text, **environ: imported(text, tmp_path, "Caddyfile", **environ)


@pytest.fixture
def site(whole):  # type: ignore[no-untyped-def]
    """Import a site for all hosts, with these directives."""
    return lambda text: whole(f":80 {{\n{text}\n}}\n")
