"""Heads that widespread clients and backends send. Most were recorded, with shorter texts where they are long."""

from typing import Final

_HOST: Final = b"Host: a.example\r\n"
_DATE: Final = b"Date: Mon, 21 Dec 2026 01:01:50 GMT\r\n"

REQUESTS: Final = {
    "curl": b"GET /a?b=c HTTP/1.1\r\n" + _HOST + b"User-Agent: curl/7.88.1\r\nAccept: */*\r\n\r\n",
    "curl --data": b"POST /a HTTP/1.1\r\n" + _HOST + b"User-Agent: curl/7.88.1\r\nAccept: */*\r\nContent-Length: 3\r\n"
    b"Content-Type: application/x-www-form-urlencoded\r\n\r\n",
    "wget": b"GET /a HTTP/1.1\r\n" + _HOST + b"User-Agent: Wget/1.21.3\r\nAccept: */*\r\nAccept-Encoding: identity\r\n"
    b"Connection: Keep-Alive\r\n\r\n",
    "wrk": b"GET / HTTP/1.1\r\n" + _HOST + b"\r\n",
    "ab": b"GET / HTTP/1.0\r\n" + _HOST + b"User-Agent: ApacheBench/2.3\r\nAccept: */*\r\n\r\n",
    "ab -k": b"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n" + _HOST + b"Accept: */*\r\n\r\n",
    "urllib": b"GET / HTTP/1.1\r\nAccept-Encoding: identity\r\n" + _HOST + b"Connection: close\r\n\r\n",
    "requests": b"GET / HTTP/1.1\r\n"
    + _HOST
    + b"User-Agent: python-requests/2.34.2\r\nAccept-Encoding: gzip, deflate\r\n"
    b"Accept: */*\r\nConnection: keep-alive\r\n\r\n",
    "Go": b"DELETE /a/7 HTTP/1.1\r\n" + _HOST + b"User-Agent: Go-http-client/1.1\r\nAccept-Encoding: gzip\r\n\r\n",
    "fetch of Node.js": b"PUT /a HTTP/1.1\r\nhost: a.example\r\nconnection: keep-alive\r\n"
    b"content-type: text/plain\r\naccept: */*\r\nsec-fetch-mode: cors\r\ncontent-length: 3\r\n\r\n",
    "a probe of Kubernetes": b"GET /healthz HTTP/1.1\r\nHost: 10.0.0.5:8080\r\nUser-Agent: kube-probe/1.29\r\n"
    b"Accept: */*\r\nConnection: close\r\n\r\n",
    "nginx": b"GET / HTTP/1.0\r\n" + _HOST + b"Connection: close\r\nUser-Agent: x\r\n\r\n",
    "Chromium": b"GET /a HTTP/1.1\r\n" + _HOST + b"Connection: keep-alive\r\n"
    b'sec-ch-ua: "Not:A-Brand";v="8", "Chromium";v="156"\r\nsec-ch-ua-mobile: ?0\r\nUpgrade-Insecure-Requests: 1\r\n'
    b"User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko)\r\n"
    b"Accept: text/html,application/xhtml+xml;q=0.9,*/*;q=0.8\r\nSec-Fetch-Dest: document\r\n"
    b"Accept-Encoding: gzip, deflate, br, zstd\r\nAccept-Language: en-US,en;q=0.9\r\nCookie: a=b; c=d\r\n\r\n",
    "a preflight request": b"OPTIONS /a HTTP/1.1\r\n" + _HOST + b"Origin: https://b.example\r\n"
    b"Access-Control-Request-Method: PUT\r\n\r\n",
    "Firefox with HTTP/2": b"GET /a HTTP/1.1\r\nhost: a.example\r\nuser-agent: Mozilla/5.0\r\naccept: */*\r\n"
    b"te: trailers\r\n\r\n",
}

RESPONSES: Final = {
    "Node.js": b"HTTP/1.1 200 OK\r\n" + _DATE + b"Connection: keep-alive\r\nKeep-Alive: timeout=5\r\n"
    b"Content-Length: 2\r\n\r\n",
    "Node.js, chunked": b"HTTP/1.1 200 OK\r\n" + _DATE + b"Connection: keep-alive\r\nKeep-Alive: timeout=5\r\n"
    b"Transfer-Encoding: chunked\r\n\r\n",
    "Node.js, 204": b"HTTP/1.1 204 No Content\r\n" + _DATE + b"Connection: keep-alive\r\nKeep-Alive: timeout=5\r\n\r\n",
    "gunicorn": b"HTTP/1.1 200 OK\r\nServer: gunicorn\r\n"
    + _DATE
    + b"Connection: close\r\nContent-Type: text/plain\r\n"
    b"Content-Length: 2\r\n\r\n",
    "gunicorn, chunked": b"HTTP/1.1 200 OK\r\nServer: gunicorn\r\n" + _DATE + b"Connection: close\r\n"
    b"Transfer-Encoding: chunked\r\nContent-Type: text/plain\r\n\r\n",
    "uvicorn": b"HTTP/1.1 200 OK\r\ndate: x\r\nserver: uvicorn\r\ncontent-length: 2\r\n\r\n",
    "nginx, gzip": b"HTTP/1.1 200 OK\r\nServer: nginx/1.22.1\r\n" + _DATE + b"Content-Type: text/html\r\n"
    b'Transfer-Encoding: chunked\r\nConnection: keep-alive\r\nETag: W/"6b287a7c-1f"\r\nContent-Encoding: gzip\r\n\r\n',
    "nginx, 304": b"HTTP/1.1 304 Not Modified\r\nServer: nginx/1.22.1\r\n" + _DATE + b"Connection: keep-alive\r\n"
    b'ETag: "6b287a7c-1f"\r\n\r\n',
    "Go": b"HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\n"
    + _DATE
    + b"Content-Length: 19\r\n\r\n",
    "Tomcat": b"HTTP/1.1 200 \r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n" + _DATE + b"\r\n",
    "php -S": b"HTTP/1.1 200 OK\r\nHost: a\r\n" + _DATE + b"Connection: close\r\nContent-Length: 31\r\n\r\n",
}
