"""If HAProxy refuses a request, the balancer also refuses it after an import of the configuration.

The rules are random: refusals, logins, answers and backends. They have conditions for all parts of a request, also for
parts that an earlier rule has changed. Both products get the same requests.
"""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from random import Random

import pytest

from balancer.migration.importing import import_file
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE, CutError, Origin, Talk
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.real_part("haproxy")

FRONTENDS = 12
CRITERIA = (
    *(
        "path_beg /admin",
        "path_beg /admin/",
        "path /x",
        "path_end .php",
        "path_sub dm",
        "path,lower /admin",
        "url_beg /x",
    ),
    *(
        "path_reg ^/a.*n",
        "path -i /ADMIN",
        "path_len gt 4",
        "hdr(host) -i a.test",
        "hdr_end(host) .test",
        "method POST",
    ),
    *(
        "hdr(X-Key) k1",
        "hdr_sub(X-Key) -i K",
        "req.hdr(X-Key) -m found",
        "hdr_cnt(X-Key) eq 0",
        "cook(s) yes",
        "ssl_fc",
    ),
    *("src 127.0.0.0/8", "src 10.0.0.0/8", "urlp(q) 1", "http_auth(staff)", "nbsrv(app) ge 1", "src_conn_cur gt 1000"),
    *("var(txn.v) -m str k1", "hdr_ip(X-Forwarded-For) 10.0.0.0/8", "rand(1) lt 5", "always_true"),
)
ACTIONS = (
    *(
        "http-request deny",
        "http-request deny",
        "http-request reject",
        "http-request auth",
        "tcp-request content reject",
    ),
    *("http-request allow", "tcp-request content accept", "http-request return status 200", "redirect location /login"),
    *("http-request set-header X-Key k1", "http-request del-header X-Key", "http-request set-var(txn.v) hdr(X-Key)"),
    *("http-request set-src str(10.1.1.1)", r"http-request replace-path /admin/(.*) /\1", "use_backend guarded"),
)
NETWORKS = ("127.0.0.0/8", "10.0.0.0/8", "127.0.0.1", "127.0.0.1 10.0.0.1", "0.0.0.0/0", "127.0.0.2")
SEEDS = pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, scaled(4)))]
)
LAST = "  default_backend app\n"
TARGETS = ("/", "/x", "/admin", "/admin/u", "/x.php", "/Admin", "/adminold", "/x?q=1")
FIELDS = ("", "X-Key: k1\r\n", "Authorization: Basic YW5uOnB3\r\n", "Cookie: s=yes\r\n")


def _condition(random: Random) -> str:
    words = [random.choice(("if", "if", "unless"))]
    for _ in range(random.choice((1, 1, 2, 3))):
        test = random.choice(("one", "two", *(f"{{ {random.choice(CRITERIA)} }}" for _ in range(6))))
        words += [random.choice(("", "", "!")) + test, *(["||"] if random.random() < 0.15 else [])]
    return " ".join(words[:-1] if words[-1] == "||" else words)


def _rules(random: Random, most: int) -> str:
    names = [f"  acl {name} {random.choice(CRITERIA)}\n" for name in ("one", "one", "two")]
    rules = [f"  {random.choice(ACTIONS)} {_condition(random)}\n" for _ in range(random.randint(1, most))]
    return "".join([*names, *rules])


def _listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def _status(port: int, method: str, target: str, host: str, fields: str) -> int:
    """Return the status of the answer, or 0 if the connection is closed without one."""
    try:
        with Talk(socket.create_connection(("127.0.0.1", port), PATIENCE)) as client:
            client.send(f"{method} {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n{fields}\r\n")
            return client.response().status
    except CutError, ConnectionResetError, BrokenPipeError:
        return 0


@contextmanager
def _beside_haproxy(folder: Path, text: str, before: list[int], after: list[int]) -> Iterator[None]:
    """Run HAProxy with a configuration, and a daemon with its import, which uses the ports `after`."""
    original = folder / "haproxy.cfg"
    original.write_text(f"defaults\n  timeout connect 9s\n  timeout client 9s\n  timeout server 9s\n{text}")
    made = import_file(str(original), "", {}).text
    for old, new in zip(before, after, strict=True):
        made = made.replace(f"127.0.0.1:{old}", f"127.0.0.1:{new}")
    with subprocess.Popen([require_program("haproxy"), "-db", "-q", "-f", str(original)]) as process:
        daemon = Daemon(made, folder)
        try:
            assert wait_until(lambda: _listens(before[0]), PATIENCE)
            yield
        finally:
            daemon.kill()
            process.terminate()


@pytest.mark.ci
@SEEDS
def test_an_import_does_not_open_protected_parts(tmp_path: Path, seed: int) -> None:
    random, ports = Random(seed), free_ports(2 * FRONTENDS)
    before, after = ports[::2], ports[1::2]
    table = "  mode http\n  stick-table type ip size 1k store conn_cur\n"
    frontends = [f"frontend f{port}\n  bind 127.0.0.1:{port}\n{table}{_rules(random, 4)}{LAST}" for port in before]
    guarded = _rules(random, 2).replace("use_backend guarded", "http-request deny")
    opened = []
    with Origin() as app:
        server = f"  server one 127.0.0.1:{app.port}\n"
        backends = f"backend app\n  mode http\n{server}backend guarded\n{table}{guarded}{server}"
        users = "userlist staff\n  user ann insecure-password pw\n"
        with _beside_haproxy(tmp_path, f"{''.join(frontends)}{backends}{users}", before, after):
            for number, request in product(range(FRONTENDS), product(("GET", "POST"), TARGETS, ("a.test",), FIELDS)):
                old, new = (_status(each[number], *request) for each in (before, after))
                if old in (0, 401, 403) and new in (200, 302):
                    opened.append(f"{request}: {old} of HAProxy became {new}\n{frontends[number]}")
    assert not opened, "\n".join(opened[:3])


@pytest.mark.ci
@SEEDS
def test_an_import_accepts_tcp_connections_of_the_same_clients(tmp_path: Path, seed: int) -> None:
    random, ports = Random(seed), free_ports(2 * FRONTENDS)
    before, after = ports[::2], ports[1::2]
    text = ""
    with Origin() as app:
        for port in before:
            text += f"listen f{port}\n  mode tcp\n  bind 127.0.0.1:{port}\n  server one 127.0.0.1:{app.port}\n"
            for _ in range(random.randint(1, 4)):
                tests = [f"{random.choice(('', '!'))}{{ src {random.choice(NETWORKS)} }}" for _ in range(2)]
                condition = f"{random.choice(('if', 'unless'))} {random.choice((' ', ' || ')).join(tests)}"
                kind, verdict = random.choice(("connection", "session", "content")), random.choice(("accept", "reject"))
                text += f"  tcp-request {kind} {verdict} {random.choice((condition, condition, ''))}\n"
        with _beside_haproxy(tmp_path, text, before, after):
            found = [[_status(port, "GET", "/", "a.test", "") for port in each] for each in (before, after)]
    assert found[0] == found[1], text
