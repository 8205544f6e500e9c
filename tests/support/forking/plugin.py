"""Decides which tests get forks in place of real starts."""

from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from tests.support.forking.linux import can_fork_sibling
from tests.support.forking.starts import Zygotes

FORKED = ("tests/integration/", "tests/conformance/", "tests/fuzz/test_endings.py")
REAL = (
    # the start itself, signals and users
    "operations/test_current_folder.py",
    "operations/test_fork_server.py",
    "operations/test_local_commands.py",
    "operations/test_other_user.py",
    "operations/test_start.py",
    "operations/test_stop_command.py",
    "operations/test_systemd.py",
    # upgrades and releases
    "operations/test_replaced_package.py",
    "operations/test_upgrade_from_releases.py",
    "releases/test_python_builds.py",
    "releases/test_readme.py",
    "releases/test_socket_layer_fallback.py",
    # memory
    "http/test_large_bodies.py",
    "http/test_limits.py",
    "http/test_tunnels.py",
    "http2/test_http2_floods.py",
    "http3/test_http3_handshakes.py",
    "logins/test_rate_limits_sizes.py",
    "operations/test_mixed_",
    "operations/test_reload_soak.py",
    "sites/test_visitors.py",
    "udp/test_flood.py",
    "zookeeper/test_port.py",
    # daemons that must agree although their seeds of `hash` differ
    "balancing/test_sticky_clients.py",
)
"""How the exceptions in tests/integration begin. Single tests have the mark `real_starts`."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--real-starts", action="store_true", help="fork no daemon or command from a zygote")


@pytest.fixture(scope="session")
def zygotes() -> Iterator[Zygotes]:
    made = Zygotes()
    yield made
    made.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    with Zygotes.real_starts() if item.get_closest_marker("real_starts") else nullcontext():
        return (yield)


@pytest.fixture(scope="module", autouse=True)
def _forked_starts(request: pytest.FixtureRequest, zygotes: Zygotes) -> Iterator[None]:
    file = request.node.nodeid
    is_off = request.config.option.real_starts or request.config.option.markexpr == "full"
    is_forked = file.startswith(FORKED) and not file.removeprefix("tests/integration/").startswith(REAL)
    if is_forked and not is_off and can_fork_sibling():
        with zygotes.forking():
            yield
    else:
        yield
