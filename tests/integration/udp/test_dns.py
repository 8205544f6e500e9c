"""Real DNS servers and `dig`: no query fails while a server is killed."""

import socket
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.daemons.scripted import Scene, eventually
from tests.support.real_parts.programs import require_program

CLIENTS = 4
UNSANITIZED = ("env", "-u", "LD_PRELOAD")  # dnsmasq hangs with the library that tests.fuzz.sanitized_daemons preloads


def dig(port, *arguments):
    return [require_program("dig"), "@127.0.0.1", "-p", str(port), "+tries=1", "+short", *arguments]


def start_server(stack, number):
    """Return the process and the port of a server that answers all names under `test` with 192.0.2.NUMBER."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        options = f"-k -C /dev/null -R -h -z -a 127.0.0.1 -p {port} -A /test/192.0.2.{number} --pid-file"
        server = stack.enter_context(subprocess.Popen([*UNSANITIZED, require_program("dnsmasq"), *options.split()]))
        stack.callback(server.kill)

        def has_answered_or_ended(port=port, server=server):
            asked = subprocess.run([*UNSANITIZED, *dig(port, "a.test")], capture_output=True, check=False)
            return asked.stdout.startswith(b"192.") or server.poll() is not None

        assert eventually(has_answered_or_ended)
        if server.poll() != 2:  # another program has taken the port
            assert server.poll() is None
            return server, port


@pytest.mark.parametrize(
    "count", [pytest.param(1000, marks=pytest.mark.ci), pytest.param(10_000, marks=pytest.mark.full)]
)
def test_no_query_fails_while_one_of_three_servers_is_killed(tmp_path, count):
    names = tmp_path / "names"
    names.write_text("".join(f"n{number}.test\n" for number in range(count // CLIENTS)))
    with ExitStack() as stack:
        servers, ports = zip(*(start_server(stack, number) for number in (1, 2, 3)), strict=True)
        pool = {"backends": [f"127.0.0.1:{port}" for port in ports], "retry": {}, "outlier_detection": {}}
        listener = {"bind": "127.0.0.1:0", "udp": {"pool": "dns", "mode": "query"}}
        scene = Scene({"workers": 2, "listeners": {"dns": listener}, "pools": {"dns": pool}}, tmp_path)
        stack.callback(scene.close)
        # Each client has an address of its own, because two `dig` may choose the same port and steal their answers.
        commands = [dig(scene.daemon.address("dns")[1], "-b", f"127.0.0.{2 + n}", "-f", names) for n in range(CLIENTS)]
        by_line = [*UNSANITIZED, "stdbuf", "-oL"]
        clients = [subprocess.Popen([*by_line, *each], stdout=subprocess.PIPE, text=True) for each in commands]
        for client in clients:
            stack.enter_context(client)
            stack.callback(client.kill)
        answers = [clients[0].stdout.readline().strip() for _ in range(count // CLIENTS // 5)]
        servers[0].kill()
        answers += [line.strip() for client in clients for line in client.stdout]
        assert len(answers) == count
        assert set(answers) == {"192.0.2.1", "192.0.2.2", "192.0.2.3"}
        assert scene.metric("balancer_failed_requests_total") == 0
