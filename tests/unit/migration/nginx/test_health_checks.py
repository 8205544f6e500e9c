"""The health checks of nginx Plus."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported


@pytest.mark.parametrize(("line", "timeout"), [("", "5s"), ("health_check_timeout 9s;", "9s")])
def test_a_check_has_its_timeout_and_always_decides(tmp_path: Path, line: str, timeout: str) -> None:
    text = f"stream {{ {line} upstream db {{ server a:1; }} server {{ listen 81; proxy_pass db; health_check; }} }}"
    result = imported(text, tmp_path, "nginx.conf")
    assert result.pools["db"]["health_check"]["timeout"] == timeout
    assert result.pools["db"]["panic_threshold"] == "off"
    assert not result.omissions
