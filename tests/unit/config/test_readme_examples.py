"""The README's configurations can be saved and checked as they are."""

import re
from pathlib import Path

import pytest

from balancer.config.load import load

README = Path(__file__).parents[3] / "README.md"
EXAMPLES = re.findall(r"^```yaml\n(.*?)^```", README.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)


@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_each_yaml_example_of_the_readme_is_a_valid_file(number: int) -> None:
    warnings = load(EXAMPLES[number].encode(), "README.md", {}).warnings
    waits_for_a_push = "include: [cluster:" in EXAMPLES[number]
    assert [each.path for each in warnings] == (["include[0]"] if waits_for_a_push else [])
