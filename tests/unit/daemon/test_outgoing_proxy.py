"""Which servers are reached by the outgoing proxy, and how its failures are named."""

import asyncio
import ssl
from base64 import b64encode

import pytest
import uvloop
from requests.utils import get_auth_from_url, get_environ_proxies

from balancer.daemon.outgoing_proxy import proxy_for, with_direct_loopback, without_proxy_logins
from balancer.transport.api.http_client import HttpClientError
from tests.support.daemons.scripted import Message, Origin, Talk


def test_logins_and_the_libraries_for_certificates_choose_alike(monkeypatch: pytest.MonkeyPatch) -> None:
    environ = {"HTTPS_PROXY": "proxy.test:3128", "NO_PROXY": "inner.test, *.work.test,10.0.0.0/8,a.test:443,b.test:1"}
    direct = "localhost", "127.0.0.2", "[::1]", "inner.test", "id.inner.test", "id.work.test", "10.1.2.3", "a.test"
    for name, value in with_direct_loopback(environ).items():
        monkeypatch.setenv(name, value)
    for host in (*direct, "id.test", "homework.test", "192.0.2.1", "b.test"):
        assert (proxy_for(host.strip("[]"), 443, environ) is None) is (host in direct), host
        assert ("https" not in get_environ_proxies(f"https://{host}:443/")) is (host in direct), host
    assert proxy_for("id.test", 443, environ | {"no_proxy": "*"}) is None
    assert proxy_for("id.test", 443, {"HTTP_PROXY": "proxy.test"}) is None


@pytest.mark.parametrize("url", ["socks5://a:hunter2@proxy.test", "http://a:hunter2@proxy.test/a", "http://[hunter2"])
def test_an_unusable_proxy_is_neither_bypassed_nor_shown(url: str) -> None:
    with pytest.raises(HttpClientError, match="HTTPS_PROXY") as caught:
        proxy_for("id.test", 443, {"https_proxy": url})
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(("answer", "cause"), [(b"HTTP/1.0 407 No\r\n\r\n", "status 407"), (b"SSH-2.0", "in HTTP")])
def test_a_failure_names_the_proxy(answer: bytes, cause: str) -> None:
    seen = []

    def refuse(talk: Talk, request: Message) -> bool:
        seen.append((request.line, request.field("Proxy-Authorization")))
        talk.send(answer)
        return False

    with Origin() as server:
        server.fallback = refuse
        proxy = proxy_for("id.test", 443, {"https_proxy": f"http://a:%40@127.0.0.1:{server.port}"})
        assert proxy is not None
        with pytest.raises(HttpClientError, match=f"^the outgoing proxy 127.0.0.1:.*{cause}"):
            uvloop.run(proxy.connect("id.test", 443, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), asyncio.Protocol))
    assert seen == [("CONNECT id.test:443 HTTP/1.1", "Basic YTpA")]


@pytest.mark.parametrize("password", ["hunter2#", "123/hunter2", "hunter2?@[x"])
def test_a_password_without_escapes_is_used_and_not_shown(password: str) -> None:
    environ = {"HTTPS_PROXY": f"http://a:{password}@proxy.test:1"}
    login = b64encode(f"a:{password}".encode()).decode()
    assert proxy_for("id.test", 443, environ) == ("proxy.test:1", {"proxy-authorization": f"Basic {login}"})
    inherited = with_direct_loopback(environ)
    url = inherited["https_proxy"]
    assert get_auth_from_url(url) == ("a", password)
    assert without_proxy_logins(f"Failed to parse: {url}", inherited) == "Failed to parse: http://proxy.test:1"


def test_an_empty_variable_does_not_hide_its_other_spelling() -> None:
    environ = {"https_proxy": "", "HTTPS_PROXY": "proxy.test:1", "no_proxy": "", "NO_PROXY": "inner.test"}
    assert proxy_for("inner.test", 443, environ) is None
    assert proxy_for("id.test", 443, environ) is not None
