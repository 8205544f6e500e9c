"""libcurl as a client of HTTP/3 on loopback. It brings its own ngtcp2 and BoringSSL, and never falls back to TCP."""

from collections.abc import Iterable
from io import BytesIO
from typing import Self

from curl_cffi import Curl, CurlECode, CurlError, CurlHttpVersion, CurlOpt

from tests.support.clients.http2_talk import Answer


class CurlHttp3:
    """Keeps its connection between requests, and opens another one when the server asks for it."""

    def __init__(self, port: int, name: str = "localhost", seconds: int = 60) -> None:
        self.error = ""  # why the latest response is not complete
        self._curl = Curl()
        self._port, self._name = port, name
        self._options = {
            CurlOpt.HTTP_VERSION: CurlHttpVersion.V3ONLY,
            CurlOpt.SSL_VERIFYPEER: 0,
            CurlOpt.SSL_VERIFYHOST: 0,
            CurlOpt.PATH_AS_IS: 1,
            CurlOpt.EXPECT_100_TIMEOUT_MS: 1000 * seconds,
            CurlOpt.TIMEOUT: seconds,
            CurlOpt.CONNECTTIMEOUT: seconds,
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._curl.close()

    def request(
        self,
        path: str = "/",
        method: str = "GET",
        fields: Iterable[tuple[str, str]] = (),
        body: bytes | None = None,
        *,
        length: bool = True,
    ) -> Answer:
        """`Answer.reset` is the error number of libcurl."""
        heads, content, answer = BytesIO(), BytesIO(), Answer()
        lines = [
            *(f"{name}: {value}".encode() for name, value in (("Host", self._name), *fields)),
            b"Accept:",
            b"Content-Type:",
        ]
        options = {
            **self._options,
            CurlOpt.URL: f"https://127.0.0.1:{self._port}{path}",
            CurlOpt.CUSTOMREQUEST: method,
            CurlOpt.NOBODY: int(method == "HEAD"),
            CurlOpt.HTTPHEADER: lines,
            CurlOpt.HEADERDATA: heads,
            CurlOpt.WRITEDATA: content,
        }
        if body is not None and length:
            options |= {CurlOpt.POSTFIELDS: body, CurlOpt.POSTFIELDSIZE: len(body)}
        elif body is not None:
            options |= {CurlOpt.UPLOAD: 1, CurlOpt.READDATA: BytesIO(body)}
        self._curl.reset()
        for option, value in options.items():
            self._curl.setopt(option, value)
        try:
            self._curl.perform()
            answer.complete, self.error = True, ""
        except CurlError as error:
            if error.code == CurlECode.OPERATION_TIMEDOUT:
                raise
            answer.reset, self.error = error.code, str(error)
        answer.body = content.getvalue()
        _read_heads(heads.getvalue().decode("latin-1"), answer)
        return answer


def _read_heads(text: str, answer: Answer) -> None:
    for block in filter(None, text.split("\r\n\r\n")):
        parts = (line.partition(":") for line in block.splitlines())
        fields = [(name, value.strip()) for name, colon, value in parts if colon]
        if answer.status:
            answer.trailers = fields
        elif (status := int(block.removeprefix("HTTP/3 ")[:3])) < 200:
            answer.interim.append((status, fields))
        else:
            answer.status, answer.fields = status, fields
