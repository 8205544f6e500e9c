"""Django reads a body without a Content-Length as empty. With the default settings, it gets each byte."""

import hashlib
import random
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import Scene, request
from tests.support.daemons.upgrades import upgrade
from tests.support.real_parts.programs import require_program
from tests.support.real_parts.wsgi_servers import GUNICORNS, gunicorn, uwsgi

APP = Path(__file__).with_name("django_app.py")
PART = random.Random(1).randbytes(100_000)
PROTOCOLS = ("http1", "http2")


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    require_program("django-admin")  # uWSGI has the Python of the system
    directory = tmp_path_factory.mktemp("django")
    with ExitStack() as stack:
        addresses = {name: stack.enter_context(gunicorn(APP, directory, each)) for name, each in GUNICORNS.items()}
        for name in ("http-socket", "http11-socket"):
            addresses[name] = stack.enter_context(uwsgi(APP, directory, f"--{name}"))
        yield addresses


def start(servers, directory, buffers=None, **http11):
    """Each protocol has its own pools, so that it sends the first request. The one worker of uWSGI would wait for an
    idle connection.
    """
    settings = {"http11-socket": {"keepalive": {"max_idle": "off"}, **http11}}
    pools = {
        f"{name}-{protocol}": {"backends": [address], **settings.get(name, {})}
        for name, address in servers.items()
        for protocol in PROTOCOLS
    }
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0", "http2": "on"}},
        "routes": [{"name": name, "match": {"path_prefix": f"/{name}/"}, "pool": name} for name in pools],
        "pools": pools,
    }
    return closing(Scene(configuration, directory, environ={"TMPDIR": str(buffers or directory)}))


def assert_all_arrive(scene, servers, pauses):
    """Upload to all servers at once, over both protocols, with these pauses between the parts."""
    with ExitStack() as stack:
        talks = {name: stack.enter_context(scene.connect("web")) for name in servers}
        channel = stack.enter_context(Http2Client.connect(scene.daemon.address("web")))
        streams = {name: channel.begin(f"/{name}-http2/upload", method="POST", end=False) for name in servers}
        for name, talk in talks.items():
            talk.send(request(f"/{name}-http1/upload", "Transfer-Encoding: chunked", method="POST"))
        for pause in (0, *pauses):
            time.sleep(pause)
            for name in servers:
                talks[name].send(encode_chunk([PART]))
                channel.send(streams[name], PART)
        for name in servers:
            talks[name].send(LAST_CHUNK)
            channel.send(streams[name], end=True)
        digests = {name: (talks[name].response().body, bytes(channel.answer(streams[name]).body)) for name in servers}
    whole = hashlib.md5(PART * (1 + len(pauses))).hexdigest().encode()
    assert digests == dict.fromkeys(servers, (whole, whole))


def test_the_first_upload_arrives_also_with_a_pause_and_after_an_upgrade(servers, tmp_path):
    with start(servers, tmp_path) as scene:
        assert_all_arrive(scene, servers, [])
        assert_all_arrive(scene, servers, [4])
        assert upgrade(scene.daemon)[0] == 200
        assert_all_arrive(scene, servers, [])


@pytest.mark.timeout(180)
@pytest.mark.parametrize("pauses", [[4, 3], pytest.param([5] * 12, marks=pytest.mark.full)], ids=["7 s", "a minute"])
def test_a_long_first_upload_arrives(servers, tmp_path, pauses):
    with start(servers, tmp_path, buffer_requests="on") as scene:
        assert_all_arrive(scene, servers, pauses)


def test_without_a_disk_the_client_gets_an_error(servers, tmp_path):
    with start(servers, tmp_path, tmp_path / "missing") as scene:
        for name in (*GUNICORNS, "http-socket"):
            with scene.connect("web") as talk:
                talk.send(request(f"/{name}-http1/upload", "Transfer-Encoding: chunked", method="POST"))
                assert talk.send(encode_chunk([PART])).response().status == 503
