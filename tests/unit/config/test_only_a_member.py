"""Files without listeners: they are valid if the machine is only a member of a cluster."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError

MEMBER = 'coordination: {embedded: {name: n1, members: {n1: "127.0.0.1:7001"}, data_dir: /data}}\n'


@pytest.mark.parametrize("more", ["", "workers: 4\n", "listeners: {}\n", "log: {level: debug}\n"])
def test_a_member_needs_no_listeners_and_no_workers(more: str) -> None:
    config = load((MEMBER + more).encode(), "n1.yaml", {}).config
    assert config.listeners == ()
    assert config.workers == 0


@pytest.mark.parametrize(
    "text",
    [
        "{}\n",
        MEMBER + "routes: [{name: all, respond: {status: 200}}]\n",
        MEMBER + "pools: {web: {backends: [127.0.0.1:9001]}}\n",
        'coordination: {etcd: {endpoints: ["http://127.0.0.1:2379"]}}\n',
    ],
)
def test_a_file_that_configures_more_than_a_member_needs_listeners(text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(text.encode(), "n1.yaml", {})
    assert "listeners" in [problem.path for problem in caught.value.problems]


def test_a_mistake_in_the_member_is_the_only_reported_problem() -> None:
    with pytest.raises(ConfigError) as caught:
        load(MEMBER.replace("data_dir", "data_dri").encode(), "n1.yaml", {})
    assert all(problem.path.startswith("coordination") for problem in caught.value.problems)


def test_a_member_may_bind_any_free_port() -> None:
    text = b"coordination: {embedded: {name: a, members: {a: '127.0.0.1:1'}, bind: '127.0.0.1:0', data_dir: d}}"
    assert load(text, "f.yaml", {}).config.coordination.embedded.peer.port == 0
