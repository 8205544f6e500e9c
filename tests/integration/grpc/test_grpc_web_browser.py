"""A page in Chromium calls a server of grpcio: from its own origin and from another one, over HTTP/1.1 and HTTP/2."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Origin, ok
from tests.support.network.certificates import issued
from tests.support.real_parts.browser_page import Page

pytestmark = [pytest.mark.real_part("chromium"), pytest.mark.timeout(250)]

# A stream goes on only after the page has reported its first message, so no part of the way may hold that back.
SERVER = """
import collections, sys, threading
from concurrent.futures import ThreadPoolExecutor
import grpc

seen = collections.defaultdict(threading.Event)

def stream(request, context):
    event = seen[request]
    yield b"1"
    event.wait(20)
    yield b"22" if event.is_set() else b"held back"
    context.abort(grpc.StatusCode.ABORTED, "enough")

unary = grpc.unary_unary_rpc_method_handler
methods = {
    "Echo": unary(lambda request, _: request),
    "Seen": unary(lambda request, _: seen[request].set() or b"ok"),
    "Fail": unary(lambda _, context: context.abort(grpc.StatusCode.NOT_FOUND, "unknown")),
    "Stream": grpc.unary_stream_rpc_method_handler(stream),
}
handlers = [grpc.method_handlers_generic_handler("test.Web", methods)]
server = grpc.server(ThreadPoolExecutor(8), handlers)
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(port, flush=True)
sys.stdin.read()
"""
# Each client defines `call`, whose result has the messages, the status and the text of an error.
WITH_FETCH = r"""
async function call(url, text, content, onMessage) {
  const bytes = (letters) => Uint8Array.from(letters, (letter) => letter.charCodeAt(0));
  const length = [24, 16, 8, 0].map((shift) => String.fromCharCode((content.length >> shift) & 255)).join("");
  const sent = "\0" + length + content, type = text ? "application/grpc-web-text" : "application/grpc-web+proto";
  const headers = {"content-type": type, "x-grpc-web": "1", "x-user-agent": "test", "grpc-timeout": "60S"};
  const response = await fetch(url, {method: "POST", headers, body: text ? btoa(sent) : bytes(sent)});
  const messages = [], reader = response.body.getReader();
  let fields = Object.fromEntries(response.headers), undecoded = "", body = "";
  for (let part; !(part = await reader.read()).done; ) {
    undecoded += Array.from(part.value, (code) => String.fromCharCode(code)).join("");
    const whole = undecoded.length - (text ? undecoded.length % 4 : 0);
    body += text ? undecoded.slice(0, whole).replace(/..../g, (group) => atob(group)) : undecoded;
    undecoded = undecoded.slice(whole);
    while (body.length >= 5) {
      const end = 5 + new DataView(bytes(body.slice(1, 5)).buffer).getUint32(0), message = body.slice(5, end);
      if (body.length < end) break;
      if (body[0] === "\x80") fields = Object.fromEntries(message.trim().split("\r\n").map((line) => line.split(": ")));
      else onMessage(messages.push(message));
      body = body.slice(end);
    }
  }
  return [messages, Number(fields["grpc-status"]), fields["grpc-message"] ?? ""];
}
"""
WITH_LIBRARY = """
function call(url, text, content, onMessage) {
  const client = new exports.GrpcWebClientBase({format: text ? "text" : "binary"});
  const method = new exports.MethodDescriptor(
    new URL(url).pathname, "server_streaming", Object, Object,
    (letters) => new TextEncoder().encode(letters), (bytes) => new TextDecoder().decode(bytes));
  const messages = [];
  return new Promise((resolve) => client.serverStreaming(url, content, {deadline: Date.now() + 60000}, method)
    .on("data", (message) => onMessage(messages.push(message)))
    .on("error", (error) => resolve([messages, error.code, error.message]))
    .on("end", () => resolve([messages, 0, ""])));
}
"""
CALLS = """
async function calls(site, text, streams) {
  const ask = (method, content, onMessage = () => {}) => call(`${site}/test.Web/${method}`, text, content, onMessage);
  const name = String(Math.random()), large = "x".repeat(100000);
  if (!streams) await ask("Seen", name);
  const [echoed, status] = await ask("Echo", large);
  return {
    unary: await ask("Echo", "hello"),
    large: [echoed[0] === large, status],
    stream: await ask("Stream", name, (count) => count === 1 && ask("Seen", name)),
    failed: await ask("Fail", "x"),
    refused: (await ask("Small", "x"))[1],
  };
}
"""
EXPECTED = {
    "unary": [["hello"], 0, ""],
    "large": [True, 0],
    "stream": [["1", "22"], 10, "enough"],
    "failed": [[], 5, "unknown"],
    "refused": 8,
}


@contextmanager
def sites(folder: Path, client: str) -> Iterator[dict[str, str]]:
    """The URLs of two listeners. Each has the page and the service, and allows the pages of the other one."""
    html = f"<!doctype html><meta charset=utf-8><title>x</title><script>{client}{CALLS}</script>".encode()
    pair = issued("127.0.0.1")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    with ExitStack() as stack:
        server = subprocess.Popen([sys.executable, "-c", SERVER], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.enter_context(server)
        stack.callback(server.kill)
        assert server.stdout is not None
        pages = stack.enter_context(Origin())
        pages.on("/", lambda talk, _: bool(talk.send(ok(html, "Content-Type: text/html"))))
        configuration = {
            "workers": 1,
            "listeners": {
                "http1": {"bind": "127.0.0.1:0", "cors": "*"},
                "http2": {"bind": "127.0.0.1:0", "tls": tls, "cors": {"origins": "*", "headers": "Content-Type"}},
            },
            "routes": [
                {"name": "small", "match": {"path": "/test.Web/Small"}, "pool": "grpc", "max_body": "1B"},
                {"name": "calls", "match": {"path_prefix": "/test.Web/"}, "pool": "grpc"},
                {"name": "pages", "pool": "pages"},
            ],
            "pools": {
                "grpc": {"protocol": "http2", "backends": [f"127.0.0.1:{int(server.stdout.readline())}"]},
                "pages": {"backends": [f"127.0.0.1:{pages.port}"]},
            },
        }
        daemon = stack.enter_context(Daemon(configuration, folder))
        yield {name: urls[0].rstrip("/") for name, urls in daemon.listening.items()}


def results(page: Page, origin: str, script: str) -> Any:
    page.visit("")
    page.load(origin)
    return page.run(f"{script}.catch(String)")


def check(folder: Path, client: str, *, streams_binary: bool) -> None:
    with sites(folder, client) as urls, Page(folder / "profile") as page:
        for origin, site, text in product(urls.values(), urls.values(), (False, True)):
            script = f"calls({site!r}, {text:d}, {text or streams_binary:d})"
            assert results(page, origin, script) == EXPECTED, (origin, script, page.failures)
        assert page.run("performance.getEntriesByType('resource').at(-1).nextHopProtocol") == "h2"


@pytest.mark.ci
def test_a_page_makes_calls_with_fetch(tmp_path: Path) -> None:
    check(tmp_path, WITH_FETCH, streams_binary=True)


@pytest.mark.full
@pytest.mark.real_part("node", "npm")
def test_a_page_makes_calls_with_the_package_grpc_web(tmp_path: Path) -> None:
    install = ["npm", "install", "--no-audit", "--no-fund", "grpc-web@2"]
    subprocess.run(install, cwd=tmp_path, check=True, capture_output=True, timeout=200)
    library = (tmp_path / "node_modules/grpc-web/index.js").read_text()
    # This package reads a binary response only when it is complete.
    check(tmp_path, f"const exports = {{}};\n(() => {{{library}\n}})();{WITH_LIBRARY}", streams_binary=False)
