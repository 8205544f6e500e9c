"""The rules that the suite checks. Each row has one rule, and what the balancer does.

The first part of an id is the group: 4.1 is message parsing and framing, 4.2 forwarding, 4.3 input that llhttp accepts
although the balancer must refuse it, 4.4 request smuggling, and 4.5 to 4.7 are HTTP/2. A row without cases has a reason
for this.
"""

from dataclasses import dataclass

from tests.conformance.http2 import rows as http2

GROUPS = {
    "4.1": "Message parsing and framing (RFC 9112)",
    "4.2": "Forwarding (RFC 9110)",
    "4.3": "Input that lenient parsers accept",
    "4.4": "Request smuggling",
    "4.5": "HTTP/2: frames, streams and settings (RFC 9113)",
    "4.6": "HTTP/2: requests and responses, and their translation (RFC 9113)",
    "4.7": "HTTP/2: header compression (RFC 7541)",
}


@dataclass(frozen=True, slots=True)
class Row:
    """One rule. `not_applicable` is the reason why the rule has no case, or "" if it must have one."""

    id: str
    rule: str
    ours: str
    not_applicable: str = ""

    @property
    def group(self) -> str:
        """The key in GROUPS."""
        return self.id.partition("/")[0]


_PARSING = (
    ("9112-2.2-leading-empty-lines", "Empty lines before a request line", "skips up to 4, answers 400 to the fifth"),
    (
        "9112-2.2-bare-lf",
        "A line that ends with LF in place of CRLF",
        "writes CRLF in a head and closes afterwards; refuses it in chunks, and where it hides Transfer-Encoding",
    ),
    ("9112-2.2-bare-cr", "CR without LF", "400; 502 if a backend sends it"),
    ("9112-2.2-space-before-first-field", "White space before the first header field", "400"),
    ("9112-2.3-version", "HTTP versions", "reads 1.2 as 1.1; 505 for other versions; 400 for an invalid version"),
    (
        "9112-3-long-target",
        "Very long request lines",
        "414 above the limit; 501 for a method that is not a short word in capitals",
    ),
    (
        "9112-3-whitespace-in-target",
        "White space, control characters or raw UTF-8 in the target",
        "escapes bytes above 127; 400 for the others",
    ),
    ("9112-3.2-host", "Host is missing, repeated, empty or invalid", "400; HTTP/1.0 requests may have no Host"),
    ("9112-3.2.2-absolute-form", "A complete URL as the target", "forwards only the path; 400 if Host differs"),
    ("9112-3.2.3-authority-form", "A host and port as the target, without CONNECT", "400"),
    (
        "9112-3.2.4-asterisk-form",
        "`*` as the target",
        "accepts it only with OPTIONS; changes `OPTIONS http://a` to `OPTIONS *`",
    ),
    ("9112-3.2-fragment", "A fragment (#) in the target", "400"),
    ("9112-5.1-space-before-colon", "White space between field name and colon", "400; 502 if a backend sends it"),
    ("9112-5.2-obs-fold", "Header fields that continue on the next line", "400; 502 if a backend sends it"),
    (
        "9110-5.5-field-value",
        "Special characters in field values",
        "400 for control characters; forwards tabs and non-ASCII bytes unchanged",
    ),
    (
        "9110-5.1-field-name",
        "Special characters in field names",
        "400; removes fields with `_` that backends could confuse with fields of the balancer",
    ),
    ("9112-6.1-te-and-cl", "Transfer-Encoding and Content-Length together", "400 and close; 502 if a backend sends it"),
    (
        "9112-6.1-te-on-http10",
        "Transfer-Encoding in HTTP/1.0",
        "400 and close; reads the chunks of a backend, and closes afterwards",
    ),
    ("9112-6.1-unknown-coding", "Transfer codings other than `chunked`", "501; 400 if the field is invalid"),
    (
        "9112-6.1-te-where-forbidden",
        "Transfer-Encoding in 1xx and 204 responses",
        "removes the field and any body; does not reuse the connection",
    ),
    ("9112-6.3-chunked-not-final", "A request whose last transfer coding is not `chunked`", "400 or 501, and close"),
    ("9112-6.3-invalid-cl", "A Content-Length that is not a plain number", "400 and close; 502 if a backend sends it"),
    (
        "9112-6.3-repeated-cl",
        "Content-Length twice, with equal or different values",
        "400 and close; 502 if a backend sends different ones",
    ),
    (
        "9112-6.3-incomplete-body",
        "A response that ends too early",
        "ends the client's response with an error, never as if it were complete",
    ),
    (
        "9112-6.3-close-delimited",
        "A response that ends when its connection closes",
        "sends it in chunks; for HTTP/1.0 clients it ends when the connection closes",
    ),
    ("9112-7.1-chunk-size", "Chunk sizes", "accepts hexadecimal digits up to a limit, and spaces after them; else 400"),
    ("9112-7.1.1-chunk-extension", "Chunk extensions", "checks them and never forwards them"),
    ("9112-7.1.2-trailers", "Trailer fields", "forwards them to clients that sent `TE: trailers`"),
    ("9112-7.1.3-rechunk", "Chunked bodies", "decodes them and creates new chunks"),
    ("9112-9.2-unsolicited", "Bytes on an idle connection to a backend", "closes the connection and ignores the bytes"),
    (
        "9112-9.3-http10-persistence",
        "Keep-alive with HTTP/1.0 clients",
        "closes the connection, unless the listener allows keep-alive",
    ),
    ("9112-9.3.2-pipelining", "Several requests at once", "processes them one after the other and answers in order"),
    ("9112-9.6-close", "Connection: close", "answers, closes the connection, and ignores further requests"),
)

_FORWARDING = (
    (
        "9110-7.6.1-connection",
        "Connection and the fields that it names",
        "removes them in both directions, except fields that must stay",
    ),
    ("9110-7.6.3-via", "Via", "adds an entry if `via` is set; 508 if its own name occurs twice"),
    ("9110-7.6.2-max-forwards", "Max-Forwards", "answers OPTIONS at 0, else reduces the number; 405 for TRACE"),
    ("9110-7.7-transformation", "Path, query and content", "forwards them unchanged, byte for byte"),
    ("9110-5.3-field-order", "Several fields with the same name", "keeps them separate and in order"),
    ("9110-6.6.1-date", "Date in responses", "adds it if it is missing"),
    (
        "9110-10.1.1-expect",
        "Expect",
        "forwards `100-continue`; 417 for other values; ignores it if empty or in HTTP/1.0",
    ),
    ("9110-15.2-interim", "1xx responses", "forwards up to 20, but none to HTTP/1.0 clients"),
    ("9110-7.8-upgrade", "Upgrade", "supports only WebSocket by default, and requires a matching 101 response"),
    (
        "9110-7.8-listed",
        "Upgrade to a protocol in `upgrades` of the route",
        "a tunnel after a matching 101, also with a body; otherwise closes the backend's connection",
    ),
    ("9110-9.3.6-connect", "CONNECT", "405"),
    (
        "9110-9.3.2-bodiless",
        "Responses to HEAD, and with status 204 or 304",
        "treats them as responses without a body, whatever their fields say",
    ),
    ("9110-15.3.6-205", "Responses with status 205", "sends `Content-Length: 0` and drops any content"),
    ("9110-8.6-content-length", "Content-Length", "forwards the length, always as a plain number"),
    ("9110-10.1.4-te", "TE", "forwards only `trailers`, and names TE in Connection"),
    ("early-response", "A final response before the request is complete", "forwards it, then closes both connections"),
    (
        "half-close",
        "The client closes its sending side after a complete request",
        "cancels the request, unless the listener has `half_close: allow`",
    ),
    (
        "9110-9.2.2-retry",
        "Requests that are lost on a reused connection",
        "sends idempotent requests once more on a new connection, unless the backend has worked on them for over 1 s",
    ),
    ("9110-7.2-host", "Host", "forwards it unchanged, unless the pool sets `host`"),
    (
        "error-form",
        "Error responses of the proxy itself",
        "sends a short text with a length, and nothing from the request; closes after framing errors",
    ),
    ("9111-cache", "Caching", "caches only on routes with `cache`"),
    ("9209-proxy-status", "Proxy-Status", "adds it with the reason to its own 502, 503 and 504 responses"),
    (
        "x-forwarded",
        "X-Forwarded-*, Forwarded and X-Request-Id",
        "replaces those of clients, but keeps a valid X-Request-Id; extends those of trusted proxies",
    ),
    ("limits", "Limits on heads, bodies and times", "408, 413, 414 or 431, and close"),
)

_PARSER_HOLES = (
    ("strict-list", "Input that strict parsers refuse", "refuses it"),
    ("http09", "Request lines without a version", "400"),
    ("http2-version", "HTTP/2.0 in a request line", "505"),
    ("foreign-protocol", "RTSP, ICE and other protocols", "400 or 501"),
    ("te-on-http10", "Transfer-Encoding in HTTP/1.0", "400"),
    ("comma-chunked", "Transfer-Encoding: ,chunked", "400 or 501"),
    ("cl-leading-zero", "Content-Length: 010", "writes 10"),
    ("obs-text", "Bytes 0x80 to 0xff around values", "never removes them and never reads them as digits"),
    ("pri", "The first bytes of an HTTP/2 connection, where `http2` is off", "400 or 505, and close"),
    ("coding-list", "Several transfer codings, in one field or in two", "501 or 400"),
    ("host", "Checks of Host", "see 4.1/9112-3.2-host"),
    ("line-oddities", "`GET *`, fragments, double spaces", "removes the spaces; 400 for the others"),
    ("no-limits", "Very large targets, heads and chunk sizes", "414, 431 or 400"),
    ("fragmented-target", "Targets that arrive in several packets", "chooses the route from the complete target"),
    ("trailers-as-fields", "Trailers with the names of header fields", "never lets them replace header fields"),
    (
        "upgrade-ignores-framing",
        "Upgrade with a body, or to an unknown protocol",
        "400 for WebSocket with a body; otherwise ignores the Upgrade",
    ),
    ("data-after-close", "More bytes after a request with Connection: close", "answers the request"),
    ("proxy-connection", "Proxy-Connection", "removes it; it has no effect"),
    ("head-response", "Responses to HEAD", "end after their head"),
    ("no-eof", "Responses that end when their connection closes", "distinguishes complete ones from broken ones"),
    ("interim-whole-messages", "1xx responses before the final one", "does not confuse them with the final response"),
    (
        "204-with-length",
        "204 and 1xx responses with a length or Transfer-Encoding",
        "removes these fields and any content; does not reuse the connection",
    ),
    ("extra-bytes", "More bytes after a response", "never uses them as a second response"),
    ("response-coding", "Responses with unknown transfer codings", "502"),
    ("double-slash-redirect", "Redirects of paths that begin with //", "never redirects to another host"),
)

_SMUGGLING = (
    (
        "cl-te",
        "Content-Length and Transfer-Encoding that contradict each other (CL.TE, TE.CL)",
        "400 and close; forwards nothing",
    ),
    (
        "te-te",
        "Transfer-Encoding in a form that some programs do not recognise (TE.TE)",
        "400 or 501, and close; forwards nothing",
    ),
    ("cl-cl", "Two values of Content-Length (CL.CL)", "400 and close; forwards nothing"),
    (
        "te0-cl0",
        "Bodies of methods that usually have none, and backends that ignore them",
        "forwards the exact body; does not reuse the connection",
    ),
    ("te-on-http10", "Transfer-Encoding and keep-alive in HTTP/1.0", "400"),
    ("chunk-line-ends", "Invalid line ends in chunk extensions (TERM.EXT, EXT.TERM)", "400; never forwards extensions"),
    ("chunk-spill", "Chunk data that is longer or shorter than its size", "400"),
    ("chunk-size", "Chunk sizes that are too large or have a sign", "400"),
    (
        "ctl-in-field",
        "NUL, CR, LF and other control characters in fields",
        "400; in a value of a response, the others become spaces",
    ),
    ("colon", "A field without a name or colon, or with white space before the colon", "400"),
    ("obs-fold", "Header fields that continue on the next line", "400"),
    ("http09", "Requests in the form of HTTP/0.9", "400"),
    (
        "upgrade-body",
        "Upgrade with a body, h2c, CONNECT with a body",
        "400 for WebSocket with a body; ignores h2c; 405 for CONNECT",
    ),
    ("premature-tunnel", "Data after an Upgrade that the backend did not accept", "reads the data as HTTP"),
    ("authority", "Different hosts in the target and in Host", "400"),
    ("connection-nominates", "Connection that names fields which must stay", "keeps these fields"),
    ("trailer-fields", "Trailers for framing, routing or credentials", "removes them"),
    ("expect", "Unusual forms of Expect", "417, or ignores the field; the body is read correctly in both cases"),
    ("after-close", "A second request after Connection: close", "ignores it"),
    ("response-splitting", "A response that looks like two", "502 and close"),
    ("bodiless-with-body", "A body after a HEAD, 304 or 204 response", "closes the connection to the backend"),
    ("pause-based", "A client that holds back its body while the backend answers", "forwards the answer and closes"),
    (
        "path-confusion",
        "Paths that programs may read differently",
        "compares the normalised path with the routes; escapes backslashes; 400 for %00",
    ),
    ("status-text", "Status lines without a text", "accepts them and adds the usual text"),
    ("answer-before-error", "An invalid request after a valid one", "answers the valid one first"),
    (
        "underscore-twins",
        "Field names with `_` that backends may confuse with others",
        "removes them; 400 if they describe the length of the body",
    ),
    (
        "h2",
        "HTTP/2 requests that mean something else in HTTP/1.1: H2.CL, H2.TE, line ends in fields, methods and paths",
        "RST_STREAM or 400; forwards nothing",
    ),
)

ROWS: dict[str, Row] = {
    f"{group}/{name}": Row(f"{group}/{name}", rule, ours)
    for group, rows in (
        ("4.1", _PARSING),
        ("4.2", _FORWARDING),
        ("4.3", _PARSER_HOLES),
        ("4.4", _SMUGGLING),
        ("4.5", http2.FRAMES),
        ("4.6", http2.MESSAGES),
        ("4.7", http2.COMPRESSION),
    )
    for name, rule, ours in rows
}
