"""The base in a file, and the target of a rollback."""

import click
import pytest

from balancer.admin.shared_config import Base, Shared, Version, base_in, with_base, without_base
from balancer.cli.shared_config import rollback_target


def version(number: int, text: str = "a", restores: int = 0) -> Version:
    return Version(number=number, digest=text * 64, time="", author="", restores=restores)


@pytest.mark.parametrize("text", ["routes: []\n", "routes: []\r\n", "body: |+\n  # text\n\n"])
def test_the_base_is_no_part_of_the_text(text: str) -> None:
    file = with_base(with_base(text, "site", version(1)), "site", version(2))
    assert (without_base(file), file.count("balancer base")) == (text, 1)
    assert without_base(file + "pools: {}\n") == text + "pools: {}\n"
    assert base_in(file + "pools: {}\n", "site") == Base(2, "a" * 12)
    assert base_in(file, "shop") is None


@pytest.mark.parametrize(
    ("pushes", "target"),
    [("a b c", 2), ("a b c b2", 1), ("a b c b2 a1", 0), ("a b a1 c", 3), ("a b a1 c a3", 0), ("c a b a2", 1), ("a", 0)],
)
def test_each_rollback_goes_further_back(pushes: str, target: int) -> None:
    """A letter is a text. A digit is the version that a rollback has restored."""
    history = [version(number, word[0], int(word[1:] or 0)) for number, word in enumerate(pushes.split(), start=1)]
    shared = Shared(name="site", number=len(history), text="", history=history)
    if target:
        assert rollback_target(shared) == target
    else:
        with pytest.raises(click.ClickException, match="no version before 1"):
            rollback_target(shared)
