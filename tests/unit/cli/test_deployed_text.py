import pytest

from balancer.admin.shared_config import Replacement
from balancer.cli.deployed_text import with_deployed

B_FOR_A = Replacement(("a:80",), ("b:80", "c:80"))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("pools: {app: [a:80]}  # é", 'pools: {app: ["b:80", "c:80"]}  # é'),
        (
            "# é\npools:\n  app:\n    backends:\n    - a:80\n    # next\n    sticky: cookie\n",
            '# é\npools:\n  app:\n    backends: ["b:80", "c:80"]\n    # next\n    sticky: cookie\n',
        ),
        (
            (
                "pools:\n  app:\n    - name: old\n      address: a:80\n      weight: 3\n"
                "    - {address: s:80, backup: true}\n"
            ),
            (
                'pools:\n  app: [{address: "s:80", backup: true}, {address: "b:80", weight: 3}, '
                '{address: "c:80", weight: 3}]\n'
            ),
        ),
    ],
)
def test_only_the_backends_change(before: str, after: str) -> None:
    assert with_deployed(before, "app", B_FOR_A) == after


@pytest.mark.parametrize(
    "text",
    [
        "pools: {app: ['${A}']}",
        "pools: {other: &both [a:80], app: *both}",
        "pools: {app: &both {backends: [a:80]}, other: *both}",
        "pools: {other: &both {backends: [a:80]}, app: *both}",
        "pools: {other: &both {backends: [a:80]}, app: {<<: *both}}",
        "routes: [{to: a:80}]",
    ],
)
def test_backends_that_are_not_plainly_listed_are_refused(text: str) -> None:
    with pytest.raises(ValueError):
        with_deployed(text, "app", B_FOR_A)
