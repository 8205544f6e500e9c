"""Heads of requests, and what becomes of them in HTTP/1.1 (RFC 9113 section 8)."""

from tests.conformance.http2.build import case, forwarded, malformed, refused
from tests.conformance.http2.frames import Field, get, headers, pseudo
from tests.conformance.http2.model import Http2Case

_PSEUDO = "4.6/9113-8.3-pseudo"
_METHOD = "4.6/method"
_PATH = "4.6/path"
_SCHEME = "4.6/scheme"
_AUTHORITY = "4.6/9113-8.3.1-authority"
_NAMES = "4.6/9113-8.2.1-names"
_VALUES = "4.6/9113-8.2.1-values"
_CONNECTION = "4.6/9113-8.2.2-connection"
_COOKIES = "4.6/9113-8.2.3-cookies"
_DOWNGRADE = "4.4/h2"

SMUGGLED = "GET /smuggled HTTP/1.1\r\nHost: b\r\n\r\n"


def _pseudo_fields() -> list[Http2Case]:
    usual = pseudo()
    accept: Field = ("accept", "*/*")
    return [
        *(
            malformed(f"no-{name}", _PSEUDO, headers([field for field in usual if field[0] != f":{name}"]))
            for name in ("method", "scheme", "path")
        ),
        malformed("no-authority-no-host", f"{_PSEUDO} {_AUTHORITY}", headers(pseudo(authority=None))),
        malformed("no-pseudo", _PSEUDO, headers([accept])),
        malformed("no-fields", _PSEUDO, headers([])),
        *(malformed(f"twice-{name[1:]!s}", _PSEUDO, headers([*usual, (name, value)])) for name, value in usual),
        malformed("twice-path-different", f"{_PSEUDO} {_DOWNGRADE}", headers([*usual, (":path", "/private")])),
        malformed("pseudo-behind-field", _PSEUDO, headers([*usual[:3], accept, usual[3]])),
        malformed("pseudo-behind-unknown", _PSEUDO, headers([*usual[:2], ("x\x01", "1"), *usual[2:]])),
        malformed("pseudo-unknown", _PSEUDO, headers([*usual, (":foo", "bar")])),
        malformed("pseudo-empty-name", _PSEUDO, headers([*usual, (":", "bar")])),
        malformed("pseudo-of-response", _PSEUDO, headers([*usual, (":status", "200")])),
        malformed("pseudo-protocol", _PSEUDO, headers([*usual, (":protocol", "websocket")])),
        malformed("pseudo-upper-case", _PSEUDO, headers([*usual[1:], (":Method", "GET")])),
        malformed("pseudo-with-space", _PSEUDO, headers([*usual[1:], (":method ", "GET")])),
        case(
            "pseudo-any-order", _PSEUDO, headers([*reversed(usual), accept]), forwarded("GET / HTTP/1.1", "accept: */*")
        ),
    ]


def _methods() -> list[Http2Case]:
    downgrade = f"{_METHOD} {_DOWNGRADE}"
    invalid = {
        "space": "GET /x",
        "line": "GET /x HTTP/1.1\r\nhost: b\r\n\r\nGET",
        "lf": "GET\n",
        "empty": "",
        "tab": "GET\t",
        "nul": "GET\0",
        "colon": "GET:",
        "obs-text": "GET\xe9",
    }
    return [
        *(malformed(f"method-{name}", downgrade, headers(pseudo(value))) for name, value in invalid.items()),
        refused("method-lower-case", _METHOD, headers(pseudo("get")), 400, 501),
        case("method-unknown", _METHOD, headers(pseudo("BREW")), forwarded("BREW / HTTP/1.1")),
        refused("method-trace", _METHOD, headers(pseudo("TRACE")), 405),
        refused("method-pri", _METHOD, headers(pseudo("PRI")), 400, 501),
        refused("connect", "4.6/9113-8.5-connect", headers([(":method", "CONNECT"), (":authority", "b:443")]), 405),
        malformed("connect-with-path", "4.6/9113-8.5-connect", headers(pseudo("CONNECT"))),
        malformed(
            "connect-without-authority", "4.6/9113-8.5-connect", headers([(":method", "CONNECT"), ("host", "b:443")])
        ),
        malformed(
            "connect-with-protocol",
            "4.6/9113-8.5-connect",
            headers([*pseudo("CONNECT"), (":protocol", "websocket")]),
            note="extended CONNECT (RFC 8441) is not announced",
        ),
        *(
            case(f"method-{name.lower()}", _METHOD, headers(pseudo(name)), forwarded(f"{name} / HTTP/1.1"))
            for name in ("DELETE", "OPTIONS", "PROPFIND")
        ),
        *(
            case(
                f"method-{name.lower()}",
                _METHOD,
                headers(pseudo(name)),
                forwarded(f"{name} / HTTP/1.1", "content-length: 0", framing="length"),
            )
            for name in ("PUT", "PATCH")
        ),
    ]


def _paths() -> list[Http2Case]:
    downgrade = f"{_PATH} {_DOWNGRADE}"
    malformed_paths = {
        "empty": "",
        "space": "/a b",
        "version": "/ HTTP/1.1\r\nhost: b\r\nx: y",
        "request": f"/ HTTP/1.1\r\nhost: a\r\n\r\n{SMUGGLED}",
        "crlf": "/\r\n",
        "lf": "/a\nb",
        "cr": "/a\rb",
        "nul": "/a\0b",
        "tab": "/a\tb",
        "relative": "a",
        "query-only": "?a=b",
        "absolute": "http://b/",
        "asterisk": "*",
        "authority-form": "b:80",
    }
    refused_paths = {
        "fragment": "/a#b",
        "percent-00": "/a%00b",
        "bad-escape": "/a%zz",
    }
    passed = {
        "query": "/a?b=c&d",
        "two-slashes": "//b/x",
        "dots": "/a/../b",
        "absolute-inside": "/http://b/",
        "escaped-crlf": "/a%0d%0ab",
        "odd": '/a|b"{}',
        "question-marks": "/?a?b",
    }
    return [
        *(malformed(f"path-{name}", downgrade, headers(pseudo(path=value))) for name, value in malformed_paths.items()),
        *(refused(f"path-{name}", downgrade, headers(pseudo(path=value))) for name, value in refused_paths.items()),
        *(
            case(f"path-{name}", _PATH, headers(pseudo(path=value)), forwarded(f"GET {value} HTTP/1.1"))
            for name, value in passed.items()
        ),
        case("path-obs-text", _PATH, headers(pseudo(path="/caf\xe9")), forwarded("GET /caf%E9 HTTP/1.1")),
        case("path-backslash", _PATH, headers(pseudo(path="/a\\b")), forwarded("GET /a%5Cb HTTP/1.1")),
        case("path-asterisk-options", _PATH, headers(pseudo("OPTIONS", "*")), forwarded("OPTIONS * HTTP/1.1")),
        refused(
            "path-private", f"{_PATH} 4.4/path-confusion", headers(pseudo(path="/x/..%2fprivate/../../private")), 403
        ),
        refused("path-private-plain", _PATH, get(path="/private"), 403),
    ]


def _schemes() -> list[Http2Case]:
    downgrade = f"{_SCHEME} {_DOWNGRADE}"
    invalid = {
        "empty": "",
        "space": "http ",
        "url": "http://b/x?",
        "crlf": "http\r\nx: y",
        "nul": "http\0",
        "digit": "1http",
    }
    return [
        *(malformed(f"scheme-{name}", downgrade, headers(pseudo(scheme=value))) for name, value in invalid.items()),
        refused("scheme-ftp", downgrade, headers(pseudo(scheme="ftp"))),
        refused("scheme-ftp-absolute", downgrade, headers(pseudo(scheme="ftp", path="http://b/private"))),
        refused("scheme-ftp-without-slash", downgrade, headers(pseudo(scheme="ftp", path="private"))),
        case("scheme-https", _SCHEME, headers(pseudo(scheme="https")), forwarded()),
        case("scheme-upper-case", _SCHEME, headers(pseudo(scheme="HTTP")), forwarded()),
    ]


def _authorities() -> list[Http2Case]:
    both = f"{_AUTHORITY} {_DOWNGRADE}"
    invalid = {
        "space": "a b",
        "crlf": "a\r\nx: y",
        "lf": "a\nx: y",
        "nul": "a\0",
        "slash": "a/b",
        "fragment": "a#b",
        "query": "a?b",
        "backslash": "a\\b",
        "obs-text": "a\xe9",
        "empty": "",
    }
    doubtful = {
        "userinfo": "u@a",
        "password": "u:p@a",
        "comma": "a,b",
        "two-ports": "a:80:80",
        "word-port": "a:http",
        "port-only": ":80",
        "bare-v6": "::1",
    }
    valid = ("A.Example", "a:8080", "[::1]:80", "a_b.example")
    return [
        *(malformed(f"authority-{name}", both, get(authority=value)) for name, value in invalid.items()),
        *(refused(f"authority-{name}", both, get(authority=value)) for name, value in doubtful.items()),
        *(
            case(f"authority-valid-{n}", _AUTHORITY, get(authority=value), forwarded(host=value))
            for n, value in enumerate(valid)
        ),
        case("host-alone", _AUTHORITY, headers([*pseudo(authority=None), ("host", "a")]), forwarded()),
        case("host-equals-authority", _AUTHORITY, get(("host", "a")), forwarded()),
        case("host-equals-in-other-case", _AUTHORITY, get(("host", "A")), forwarded()),
        refused("host-differs", both, get(("host", "b"))),
        refused("host-has-port", both, get(("host", "a:80"))),
        malformed("host-empty", both, get(("host", ""))),
        malformed("host-for-empty-authority", both, get(("host", "a"), authority="")),
        malformed("host-twice", both, get(("host", "a"), ("host", "a"))),
        malformed("host-twice-alone", both, headers([*pseudo(authority=None), ("host", "a"), ("host", "b")])),
        malformed("host-invalid", both, headers([*pseudo(authority=None), ("host", "a\r\nx: y")])),
        refused("host-userinfo", both, headers([*pseudo(authority=None), ("host", "u@a")])),
    ]


def _fields() -> list[Http2Case]:
    names = {
        "upper-case": "X-Big",
        "crlf": "x: 1\r\nhost: b\r\ny",
        "lf": "x\ny",
        "nul": "x\0a",
        "space": "x a",
        "space-behind": "content-length ",
        "colon": "x:a",
        "colon-behind": "transfer-encoding:",
        "empty": "",
        "obs-text": "x\xe9",
        "control": "x\x7f",
        "tab": "x\ta",
        "bracket": "x[a]",
    }
    values = {
        "crlf": "1\r\nhost: b",
        "crlf-request": f"1\r\n\r\n{SMUGGLED}",
        "lf": "1\n2",
        "cr": "1\r2",
        "nul": "1\x002",
        "control": "1\x012",
        "del": "1\x7f",
        "lf-before-space": "1\n ",
        "vertical-tab-behind": "1\v",
    }
    padded = {
        "space-before": " 1",
        "space-behind": "1 ",
        "tab-before": "\t1",
        "tab-behind": "1\t",
        "space-only": " ",
    }
    good = {
        "empty": "",
        "obs-text": "caf\xe9",
        "tab-inside": "a\tb",
        "long": "v" * 4000,
        "colon": "a: b",
        "comma": ",,",
    }
    return [
        *(malformed(f"name-{what}", f"{_NAMES} {_DOWNGRADE}", get((name, "1"))) for what, name in names.items()),
        *(malformed(f"value-{what}", f"{_VALUES} {_DOWNGRADE}", get(("x-a", value))) for what, value in values.items()),
        *(
            case(f"value-{what}", _VALUES, get(("x-a", value)), forwarded("GET / HTTP/1.1", f"x-a: {value}"))
            for what, value in good.items()
        ),
        *(
            case(f"padded-{what}", _VALUES, get(("x-a", value)), forwarded("GET / HTTP/1.1", f"x-a: {value.strip()}"))
            for what, value in padded.items()
        ),
        case("name-odd", _NAMES, get(("x!#$%&'*+-.^`|~9", "1")), forwarded("GET / HTTP/1.1", "x!#$%&'*+-.^`|~9: 1")),
        case(
            "field-order",
            _VALUES,
            get(("x-b", "1"), ("x-a", "2"), ("x-b", "3")),
            forwarded("GET / HTTP/1.1", "x-b: 1", "x-a: 2", "x-b: 3"),
        ),
        refused("name-twin-of-length", f"{_NAMES} 4.4/underscore-twins", get(("content_length", "5"))),
        refused("name-twin-of-coding", f"{_NAMES} 4.4/underscore-twins", get(("transfer_encoding", "chunked"))),
        case(
            "name-twin-of-client", f"{_NAMES} 4.4/underscore-twins", get(("x_forwarded_for", "10.0.0.1")), forwarded()
        ),
    ]


def _of_connection() -> list[Http2Case]:
    both = f"{_CONNECTION} {_DOWNGRADE}"
    fields = {
        "connection": ("connection", "close"),
        "connection-empty": ("connection", ""),
        "connection-nominates": ("connection", "x-forwarded-for"),
        "keep-alive": ("keep-alive", "timeout=5"),
        "proxy-connection": ("proxy-connection", "keep-alive"),
        "upgrade": ("upgrade", "h2c"),
        "upgrade-websocket": ("upgrade", "websocket"),
        "transfer-encoding": ("transfer-encoding", "chunked"),
        "transfer-encoding-identity": ("transfer-encoding", "identity"),
        "transfer-encoding-padded": ("transfer-encoding", " chunked"),
        "te-gzip": ("te", "gzip"),
        "te-list": ("te", "trailers, gzip"),
        "te-empty": ("te", ""),
    }
    with_te = ("TE: trailers", "Connection: TE")
    return [
        *(malformed(f"field-{name}", both, get(field)) for name, field in fields.items()),
        case("te-trailers", _CONNECTION, get(("te", "trailers")), forwarded(before=with_te)),
        case("te-trailers-case", _CONNECTION, get(("te", "Trailers")), forwarded(before=with_te)),
    ]


def _cookies() -> list[Http2Case]:
    return [
        case(
            "cookies",
            _COOKIES,
            get(("cookie", "a=b"), ("x-a", "1"), ("cookie", "c=d"), ("cookie", "e=f")),
            forwarded("GET / HTTP/1.1", "x-a: 1", "cookie: a=b; c=d; e=f"),
        ),
        case("cookie-alone", _COOKIES, get(("cookie", "a=b; c=d")), forwarded("GET / HTTP/1.1", "cookie: a=b; c=d")),
        malformed("cookie-crlf", f"{_COOKIES} {_DOWNGRADE}", get(("cookie", "a=b"), ("cookie", "c\r\nx: y"))),
    ]


CASES = [
    *_pseudo_fields(),
    *_methods(),
    *_paths(),
    *_schemes(),
    *_authorities(),
    *_fields(),
    *_of_connection(),
    *_cookies(),
]
