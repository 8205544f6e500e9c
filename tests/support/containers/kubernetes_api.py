"""A scripted API server of Kubernetes on loopback, which knows only EndpointSlices."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from tests.support.network.certificates import authority, issued

type Json = dict[str, Any]


def pod(name: str, address: str, **conditions: bool | None) -> Json:
    return {"addresses": [address], "conditions": conditions, "targetRef": {"kind": "Pod", "name": name}}


def slice_of(*pods: Json, service: str = "shop", name: str = "", version: str = "1", **fields: object) -> Json:
    metadata = {"name": name or service, "resourceVersion": version, "labels": {"kubernetes.io/service-name": service}}
    return {"metadata": metadata, "endpoints": pods or None, "ports": [{"name": "http", "port": 8080}], **fields}


def kubeconfig(url: str, user: Json, namespace: str = "prod", **server: object) -> str:
    settings = {"server": url, "certificate-authority": str(authority().cert_path), **server}
    return json.dumps(
        {
            "current-context": "main",
            "contexts": [{"name": "main", "context": {"cluster": "c", "user": "u", "namespace": namespace}}],
            "clusters": [{"name": "c", "cluster": settings}],
            "users": [{"name": "u", "user": user}],
        }
    )


class ScriptedApi:
    """A watch stays open until the test ends it. Each page of a list has one slice."""

    def __init__(self, folder: Path) -> None:
        self.kubeconfig, self.token_file = folder / "kubeconfig", folder / "token"
        self.port = 0
        self.slices: list[Json] = []
        self.answers: dict[str, tuple[int, bytes]] = {}  # replace the answers to "list", "continue" or "watch"
        self.hangs = False
        self.requests: list[dict[str, str]] = []  # each has the query, the header fields, "path", "kind" and "peer"
        self.watches: list[asyncio.StreamWriter] = []

    def asked(self, kind: str) -> list[dict[str, str]]:
        return [request for request in self.requests if request["kind"] == kind]

    def send(self, kind: str, content: Json) -> None:
        line = json.dumps({"type": kind, "object": content}).encode() + b"\n"
        for watch in self.watches:
            watch.write(b"%x\r\n%b\r\n" % (len(line), line))

    def end_watches(self) -> None:
        while self.watches:
            self.watches.pop().write(b"0\r\n\r\n")

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            while True:
                first, *fields = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
                url = urlsplit(first.split()[1])
                request = dict(parse_qsl(url.query)) | dict(field.split(": ", 1) for field in fields)
                kind = next((key for key in ("watch", "continue") if key in request), "list")
                request |= {"path": url.path, "kind": kind, "peer": str(writer.get_extra_info("peercert"))}
                self.requests.append(request)
                if not self.hangs:
                    self._answer(request, writer)
        if writer in self.watches:
            self.watches.remove(writer)
        writer.transport.abort()

    def _answer(self, request: dict[str, str], writer: asyncio.StreamWriter) -> None:
        if request["kind"] == "watch" and "watch" not in self.answers:
            writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
            self.watches.append(writer)
            return
        at = int(request.get("continue", 0))
        metadata = {"resourceVersion": "10", "continue": str(at + 1) if at + 1 < len(self.slices) else ""}
        page = json.dumps({"metadata": metadata, "items": self.slices[at : at + 1] or None}).encode()
        status, body = self.answers.get(request["kind"], (200, page))
        writer.write(b"HTTP/1.1 %d X\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body))


@asynccontextmanager
async def scripted_api(folder: Path) -> AsyncIterator[ScriptedApi]:
    api, pair = ScriptedApi(folder), issued("127.0.0.1")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority().cert_path)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    context.verify_mode = ssl.CERT_OPTIONAL
    server = await asyncio.start_server(api.serve, "127.0.0.1", 0, ssl=context)
    api.port = server.sockets[0].getsockname()[1]
    api.token_file.write_text("first\n")
    api.kubeconfig.write_text(kubeconfig(f"https://127.0.0.1:{api.port}", {"tokenFile": "token"}))
    try:
        yield api
    finally:
        server.close()
