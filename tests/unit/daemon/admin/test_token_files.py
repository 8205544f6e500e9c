"""A replaced token applies at once, and an unusable file opens nothing."""

from pathlib import Path

import pytest

from balancer.admin.tokens import Tokens
from balancer.config.model import Admin
from balancer.daemon.admin.token_files import TokenFiles


@pytest.mark.parametrize("unusable", [None, b"", b"\n", b"\xc3(", b"new-read"])
async def test_tokens_follow_their_files(tmp_path: Path, unusable: bytes | None) -> None:
    full, read = tmp_path / "full", tmp_path / "read"
    tokens = TokenFiles(Admin(token_file=str(full), read_token_file=str(read)), Tokens("full", "read"))
    full.write_text("new-full\n")
    assert await tokens.current() == Tokens("new-full", "read")
    read.write_text("new-read\n")
    assert await tokens.current() == Tokens("new-full", "new-read")
    assert tokens.problems() == []
    full.unlink()
    if unusable is not None:
        full.write_bytes(unusable)
    assert await tokens.current() == Tokens("new-full", "new-read")
    assert len(tokens.problems()) == 1
