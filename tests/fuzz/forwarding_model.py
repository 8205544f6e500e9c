"""Which header fields a backend gets: first those of the client that are kept, then those that the balancer adds."""

import re
from dataclasses import dataclass, field
from ipaddress import ip_address

from tests.fuzz.model import CHUNKED, NO_FIELDS, Fields, Framing, Pairs, members, nominated, of_proxies, valid_host

MADE_ID = b"<made id>"
NODE_BYTES = 128
SAYS_SCHEME = frozenset(
    b"x-forwarded-ssl x-forwarded-scheme x-forwarded-protocol x-forwarded-https front-end-https x-scheme x-url-scheme "
    b"x-proxied-https".split()
)
SAYS_ADDRESS = frozenset(
    b"x-real-ip client-ip x-client-ip true-client-ip x-cluster-client-ip x-forwarded forwarded-for".split()
)
SECURE, PLAIN = (b"https", b"wss", b"on", b"ssl", b"true", b"1"), (b"http", b"ws", b"off", b"false", b"0")
HOP_BY_HOP = frozenset((b"connection", b"te", b"upgrade", b"keep-alive", b"proxy-connection", b"transfer-encoding"))
# Names that a backend may fold onto ours: dropped when written with "_", and the framing ones refused.
TWINS = frozenset((b"x-request-id", b"keep-alive", b"proxy-connection"))


EXTRA_METHODS = ("LABEL", "VERSION-CONTROL")  # `limits.extra_methods` of all listeners


@dataclass(frozen=True, slots=True)
class Listener:
    """What the model must know of a listener and its pool."""

    peer: bytes
    trusted: bool
    forwarded: bool
    via: bytes
    backend: bytes
    uri_bytes: int
    header_count: int
    head_bytes: int
    max_body: int | None


@dataclass(slots=True)
class RequestHead:
    """A request head while it is checked. `faults`: the statuses with which the balancer may refuse it."""

    faults: set[int] = field(default_factory=set)
    may_refuse: set[int] = field(default_factory=set)
    method: bytes = b""
    target: bytes = b""
    authority: bytes | None = None
    minor: int = 1
    fields: Fields = NO_FIELDS
    framing: Framing = None


def offers_websocket(head: RequestHead) -> bool:
    """Whether the request asks for a WebSocket in a valid way (RFC 9110 section 7.8)."""
    offers = [value.lower() for value in head.fields(b"upgrade")]
    options = members(head.fields(b"connection"))
    return head.minor == 1 and offers == [b"websocket"] and b"upgrade" in options


_request_id = re.compile(rb"[A-Za-z0-9._:/+=\-{}\[\]()|@#~,;]{1,255}").fullmatch


def sent_fields(head: RequestHead, options: list[bytes], listener: Listener) -> Pairs:
    """The header fields that the backend gets: first those of the client that are kept, then those that the balancer
    adds.
    """
    gone = nominated(options)
    sent: Pairs = []
    number: list[bytes] = []
    request_id = False
    for line in head.fields.lines:
        key = line.key
        if key in HOP_BY_HOP or key in (b"via", b"cdn-loop") or key in gone:
            continue
        folded = key.replace(b"_", b"-")
        if of_proxies(folded) or (folded != key and folded in TWINS):
            continue
        if key == b"x-request-id":
            if request_id or not _request_id(line.value):
                continue
            request_id = True
        elif (key == b"expect" and (head.minor == 0 or head.framing in (None, 0))) or (
            key == b"max-forwards" and head.method == b"OPTIONS"
        ):
            continue
        elif key == b"content-length" and line.raw != b" " + line.value:
            number.append(line.value)
            continue
        elif key == b"host" and head.authority not in (None, line.value):
            sent.append((b"Host", head.authority or b""))
            continue
        sent.append((line.name, line.value))
    if not head.fields(b"host"):
        sent.insert(0, (b"Host", listener.backend if head.authority is None else head.authority))
    if head.framing == CHUNKED:
        sent.append((b"Transfer-Encoding", b"chunked"))
    sent += [(b"Content-Length", value) for value in number]
    sent += _connection_fields(head)
    sent += _client_fields(head, listener)
    if not request_id:
        sent.append((b"X-Request-Id", MADE_ID))
    return sent


def _connection_fields(head: RequestHead) -> Pairs:
    ours: Pairs = []
    if offers_websocket(head) and head.method == b"GET":
        ours += [(b"Connection", b"upgrade"), (b"Upgrade", b"websocket")]
    elif head.minor and b"trailers" in members(head.fields(b"te")):
        ours += [(b"TE", b"trailers"), (b"Connection", b"TE")]
    forwards = head.fields(b"max-forwards")
    if head.method == b"OPTIONS" and forwards:
        ours.append((b"Max-Forwards", b"%d" % (int(forwards[0]) - 1)))
    return ours


def _client_fields(head: RequestHead, listener: Listener) -> Pairs:
    """The fields that describe the client and its proxies: RFC 9110 section 7.6.3, RFC 7239 and X-Forwarded-*."""
    hosts = head.fields(b"host") if head.authority is None else [head.authority]
    host = hosts[0] if hosts else b""
    client = _Client(head, listener, host)
    came = [value for value in head.fields(b"x-forwarded-for") if value and listener.trusted]
    ours = [
        (b"X-Forwarded-For", b", ".join([*(came or client.before), listener.peer])),
        (b"X-Forwarded-Proto", client.scheme),
        *([(b"X-Forwarded-Host", client.authority)] if client.authority else []),
        (b"X-Forwarded-Port", client.port),
    ]
    others: Pairs = []
    for line in head.fields.lines if listener.trusted else ():
        passes = of_proxies(line.key) and b"_" not in line.key
        if not passes or line.key in (b"forwarded", *(name.lower() for name, _ in ours), b"x-forwarded-host"):
            continue
        if line.key == b"x-rewrite-url" and not _is_one_path(head.fields(line.key)):
            continue
        if line.key in SAYS_ADDRESS:
            others += [(line.name, address) for address in client.known]
        elif line.key not in SAYS_SCHEME or line.value.lower() in (SECURE if client.scheme == b"https" else PLAIN):
            others.append((line.name, line.value))
    ours += dict.fromkeys(others)
    if listener.forwarded:
        first, *rest = [b'"[%b]"' % node if b":" in node else node for node in (*client.before, listener.peer)]
        bare = re.fullmatch(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]*", client.authority)
        named = b";host=" + (client.authority if bare else b'"%b"' % client.authority) if client.authority else b""
        elements = [b"for=" + first + b";proto=" + client.scheme + named, *(b"for=" + node for node in rest)]
        ours.append((b"Forwarded", b", ".join(elements)))
    passed = [*head.fields(b"via"), b"1.%d %b" % (head.minor, listener.via)]
    ours.append((b"Via", b", ".join(passed)))
    if any(head.fields(b"cdn-loop")):
        ours.append((b"CDN-Loop", b", ".join(head.fields(b"cdn-loop"))))
    return ours


def _is_one_path(values: list[bytes]) -> bool:
    """Otherwise nobody knows which page a backend would serve."""
    return len(values) == 1 and re.fullmatch(rb"(?:/[^\x00-\x20#\\]*)?", values[0]) is not None


class _Client:
    """The address, scheme and host that the client used. On a trusted listener, only the peer itself is a trusted
    proxy, so the last entry of each list describes the client. `before`: the client, if it is not the peer. `known`:
    the address of the client, or empty if it is unknown.
    """

    def __init__(self, head: RequestHead, listener: Listener, host: bytes) -> None:
        def entries(key: bytes) -> list[bytes]:
            found = [entry.strip(b" \t") for entry in b",".join(head.fields(key)).split(b",")]
            return [entry for entry in found if entry and listener.trusted]

        chain = entries(b"x-forwarded-for")
        elements = entries(b"forwarded")
        told = {}
        for pair in reversed(elements[-1].split(b";") if elements else []):
            name, _, value = pair.partition(b"=")
            told[name.strip(b" \t").lower()] = value.strip(b' \t"')
        by_element = [told[b"for"]] if b"for" in told else []
        node = (chain or by_element or entries(b"x-real-ip") or [None])[-1]
        self.known = [] if node is None else _address(node)
        self.before = [] if node is None else self.known or [b"unknown"]
        if node is None:
            self.known = [listener.peer]
        words = entries(b"x-forwarded-proto")
        words = words[:1] if len(words) > max(len(chain), 1) else words[-1:]
        words += [told[b"proto"]] if b"proto" in told else []
        words += [entries(line.key)[0] for line in head.fields.lines if line.key in SAYS_SCHEME and entries(line.key)]
        usual = [word.lower() for word in words if word.lower() in SECURE + PLAIN]
        self.scheme = b"https" if usual and usual[0] in SECURE else b"http"
        named = entries(b"x-forwarded-host")[-1:] or ([told[b"host"]] if b"host" in told and not chain else [])
        self.authority = named[0] if named and valid_host(named[0]) else host
        port = re.search(rb":([0-9]+)\Z", self.authority)
        given = [*entries(b"x-forwarded-port")[-1:], *([port[1]] if port else [])]
        numbers = [b"%d" % int(text) for text in given if re.fullmatch(rb"[0-9]{1,5}", text) and 0 < int(text) < 65536]
        self.port = numbers[0] if numbers else b"443" if self.scheme == b"https" else b"80"


def _address(node: bytes) -> list[bytes]:
    """The address in `node` in its usual form, as a list. It is empty without an address, or for a long entry."""
    if len(node.strip(b" \t")) > NODE_BYTES:
        return []
    bare = re.fullmatch(rb'[ \t"]*(?:\[([^\]]*)\](?::.*)?|([^:]*):[^:]*|(.*?))[ \t"]*', node, re.DOTALL)
    assert bare is not None
    text = next(group for group in bare.groups() if group is not None).partition(b"%")[0]
    try:
        return [str(ip_address(text.decode("latin-1"))).encode()]
    except ValueError:
        return []
