"""HTTP servers on one port of several loopback addresses. Each answers its address."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class _Answering(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = self.request.getsockname()[0].encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


class AddressServers:
    """Servers at these addresses, which have the same port."""

    def __init__(self, *addresses: str) -> None:
        self._running: list[ThreadingHTTPServer] = []
        for tries_left in reversed(range(20)):  # another program may have the port at one of the addresses
            try:
                for address in addresses:
                    port = self._running[0].server_address[1] if self._running else 0
                    self._running.append(ThreadingHTTPServer((address, port), _Answering))
                break
            except OSError:
                while self._running:
                    self._running.pop().server_close()
                if not tries_left:
                    raise
        self.port: int = self._running[0].server_address[1]
        for server in self._running:
            threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()

    def close(self) -> None:
        """End all of them."""
        for server in self._running:
            server.shutdown()
            server.server_close()
