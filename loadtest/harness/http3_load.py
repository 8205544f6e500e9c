"""The load over HTTP/3: libcurl in this process, because Debian's h2load has no QUIC. It compares every response."""

import select
import socket

import pycurl

from loadtest.harness.http2_load import FIELDS
from loadtest.harness.processes import RunError

_PATIENCE = 60  # seconds for a request
_RECEIVE_BUFFER = 4 << 20  # a packet that the client drops would be sent, and counted, twice
_EVENTS = {
    pycurl.POLL_IN: select.POLLIN,
    pycurl.POLL_OUT: select.POLLOUT,
    pycurl.POLL_INOUT: select.POLLIN | select.POLLOUT,
}


class Http3Load:
    """Keeps `streams` requests in flight on each connection. `opened` counts the handshakes."""

    def __init__(self, url: str, connections: int, streams: int) -> None:
        self.opened = 0
        self._poll = select.poll()
        self._multi = pycurl.CurlMulti()
        self._multi.setopt(pycurl.M_SOCKETFUNCTION, self._watch)
        self._multi.setopt(pycurl.M_MAXCONNECTS, connections)
        self._bodies = dict(_stream(url, number % connections) for number in range(connections * streams))

    def close(self) -> None:
        for stream in self._bodies:
            stream.close()
        self._multi.close()

    def get(self, each: int, due: bytes | None) -> bytes:
        """Send `each` requests on every stream, and return the last body.

        Raises RunError unless all responses have status 200, and the body `due` if it is given.
        """
        left, body = dict.fromkeys(self._bodies, each), b""
        for stream in left:
            self._multi.add_handle(stream)
        while left:
            for stream in self._finished():
                status, body = stream.getinfo(pycurl.RESPONSE_CODE), b"".join(self._bodies[stream])
                if status != 200 or due not in (None, body):
                    raise RunError(f"a response with status {status} and {len(body)} bytes is not the origin's")
                self._bodies[stream].clear()
                self.opened += stream.getinfo(pycurl.NUM_CONNECTS)
                self._multi.remove_handle(stream)
                left[stream] -= 1
                if left[stream]:
                    self._multi.add_handle(stream)
                else:
                    del left[stream]
        return body

    def _finished(self) -> list[pycurl.Curl]:
        for descriptor, _ in self._poll.poll(self._multi.timeout()):
            self._multi.socket_action(descriptor, 0)
        self._multi.socket_action(pycurl.SOCKET_TIMEOUT, 0)
        _, finished, failed = self._multi.info_read()
        if failed:
            raise RunError(f"a request over HTTP/3 failed: {failed[0][2]}")
        return finished

    def _watch(self, what: int, descriptor: int, *_: object) -> None:
        if what == pycurl.POLL_REMOVE:
            self._poll.unregister(descriptor)
        else:
            self._poll.register(descriptor, _EVENTS.get(what, 0))


def _stream(url: str, connection: int) -> tuple[pycurl.Curl, list[bytes]]:
    stream, body = pycurl.Curl(), []
    for option, value in {
        pycurl.URL: url,
        pycurl.HTTP_VERSION: pycurl.CURL_HTTP_VERSION_3ONLY,
        pycurl.HTTPHEADER: [f"{name}: {value}" for name, value in FIELDS],
        pycurl.INTERFACE: f"host!127.0.1.{connection + 1}",  # streams share a connection if they share this address
        pycurl.PIPEWAIT: 1,
        pycurl.PROXY: "",
        pycurl.SSL_VERIFYPEER: 0,
        pycurl.TLS13_CIPHERS: "TLS_AES_128_GCM_SHA256",
        pycurl.TIMEOUT: _PATIENCE,
        pycurl.NOSIGNAL: 1,
        pycurl.SOCKOPTFUNCTION: _enlarge_buffer,
        pycurl.WRITEFUNCTION: body.append,
    }.items():
        stream.setopt(option, value)
    return stream, body


def _enlarge_buffer(descriptor: int, _purpose: int) -> int:
    with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_DGRAM) as copy:
        copy.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
    return pycurl.SOCKOPT_OK
