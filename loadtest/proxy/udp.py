"""The CPU time per forwarded UDP datagram, beside nginx's `stream`: the part `udp` of the benchmarks."""

import re
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from loadtest.harness import udp_load
from loadtest.harness.load import LOAD_CORE, PROXY_CORE
from loadtest.harness.open_loop import planned_times
from loadtest.harness.origin import nginx_user
from loadtest.harness.processes import RunError, free_port, on_core, running, wait_listening
from loadtest.harness.proxies import announced_ports
from loadtest.harness.slices import Contestant, take_turns
from loadtest.harness.templates import fill
from loadtest.harness.udp_load import MODES

RATE = 4000  # datagrams per second from clients; the load needs a fraction of its core for them
SECONDS = 1.5
_SLICES, _WARM_UP_SLICES = 15, 5

type Costs = dict[str, list[float]]
"""Proxy -> its microseconds per datagram, by round."""


@dataclass(frozen=True, slots=True)
class _Proxy:
    name: str
    pid: int
    ports: Mapping[str, int]  # by mode


def stream_module(build: str) -> str:
    """The directive that loads the module `stream`, if one is needed. `build` is the output of `nginx -V`."""
    options = dict(re.findall(r"--([\w-]+)=?(\S*)", build))
    if options.get("with-stream") == "":
        return ""
    prefix = options.get("prefix", "/usr/local/nginx")
    module = Path(prefix, options.get("modules-path", "modules"), "ngx_stream_module.so")
    if not module.exists():
        raise RunError(f"nginx lacks the module {module}: apt-get install libnginx-mod-stream")
    return f"load_module {module};"


@contextmanager
def _nginx(program: str, folder: Path, backends: dict[str, object]) -> Iterator[_Proxy]:
    build = subprocess.run([program, "-V"], capture_output=True, text=True, check=False).stderr
    ready, ports = free_port(), {mode: free_port(socket.SOCK_DGRAM) for mode in MODES}
    values = backends | {"MODULE": stream_module(build), "USER": nginx_user(), "READY": ready}
    values |= {mode.upper(): port for mode, port in ports.items()}
    config = fill("peers/udp_nginx.conf", folder / "nginx.conf", values)
    argv = [program, "-p", str(folder), "-e", "stderr", "-c", str(config)]
    with running(argv, core=PROXY_CORE, folder=folder, stdout=folder / "nginx.out") as process:
        wait_listening(ready, process, folder)
        yield _Proxy("nginx", process.pid, ports)


@contextmanager
def _balancer(name: str, command: Sequence[str], folder: Path, backends: dict[str, object]) -> Iterator[_Proxy]:
    folder.mkdir()
    config = fill("peers/udp_balancer.yaml", folder / "balancer.yaml", backends | {"RUNTIME": folder / "runtime"})
    with running([*command, "run", str(config)], core=PROXY_CORE, folder=folder, stdout=subprocess.PIPE) as process:
        yield _Proxy(name, process.pid, announced_ports(process, folder, listeners=len(MODES)))


def _costs(
    mode: str, proxies: Sequence[_Proxy], backends: Sequence[socket.socket], rounds: int, say: Callable[[str], None]
) -> Costs:
    spoiled = set()

    def play(proxy: _Proxy, clients: Sequence[socket.socket], number: int) -> int:
        times = planned_times(RATE, SECONDS / _SLICES, seed=number)
        arrived = udp_load.play(mode, proxy.ports[mode], clients, backends, times)
        if number >= 0 and arrived != udp_load.expected(mode, times):
            say(f"  {mode}: round {number // _SLICES + 1} is left out: datagrams were lost with {proxy.name}")
            spoiled.add(number // _SLICES)
        return arrived

    with ExitStack() as stack:
        contestants = []
        for proxy in proxies:
            clients = stack.enter_context(udp_load.open_clients(mode, proxy.ports[mode]))
            contestants.append(Contestant(proxy.pid, partial(play, proxy, clients)))
        found = take_turns(contestants, rounds=rounds, slices=_SLICES, warm_up=_WARM_UP_SLICES)
    valid = [number for number in range(rounds) if number not in spoiled]
    if not valid:
        raise RunError(f"the mode {mode} has no valid round")
    return {
        proxy.name: [costs[number].microseconds for number in valid]
        for proxy, costs in zip(proxies, found, strict=True)
    }


def measure(
    versions: Mapping[str, Sequence[str]], nginx: str, rounds: int, say: Callable[[str], None]
) -> dict[str, Costs]:
    """Mode -> the costs. A round with a lost datagram is left out for all proxies. Raises RunError."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="udp-")))
        backends = stack.enter_context(udp_load.open_backends())
        ports: dict[str, object] = {f"PORT{number}": each.getsockname()[1] for number, each in enumerate(backends, 1)}
        proxies = [
            stack.enter_context(_balancer(name, command, folder / name, ports)) for name, command in versions.items()
        ]
        proxies.append(stack.enter_context(_nginx(nginx, folder, ports)))
        stack.enter_context(on_core(LOAD_CORE))
        return {mode: _costs(mode, proxies, backends, rounds, say) for mode in MODES}
