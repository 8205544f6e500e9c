"""Addresses, hosts, networks, header fields and names in the configuration.

Each function returns the normal form of a text. If the text is wrong, the function raises ValueError. The message has
the mistake and the correct form.
"""

import ipaddress
import re
import unicodedata

from balancer.config.hints.near_networks import network_advice
from balancer.config.hints.server_lines import server_line_advice
from balancer.config.model.methods import METHOD_BYTES, METHODS, needs_no_entry
from balancer.config.schema.scalars import shown

UNIX_PATH_MAX = 107  # sun_path has 108 bytes, and the last one is a NUL
_OCTET = "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4 = re.compile(rf"(?:{_OCTET}\.){{3}}{_OCTET}")  # the normal form; `ipaddress` takes many times as long
_LABEL = re.compile(r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?", re.ASCII)
_VARIABLE = re.compile(r"\$([A-Z_][A-Z0-9_]*)")
_TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", re.ASCII)
_NAME = re.compile(r"[A-Za-z0-9_\[][A-Za-z0-9_.:@/\[\]-]*", re.ASCII)
_NAME_SIGN = re.compile(r"[A-Za-z0-9_.:@/\[\]-]", re.ASCII)
_NAME_BYTES_MAX = 128  # a line of the access log has four names, and must fit into PIPE_BUF
# Invisible characters inside words of Persian, Hindi and other languages.
_JOINER = re.compile("(?<=[^\x00-\x7f])[\u200c\u200d](?=[^\x00-\x7f])")
_ACCOUNT = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,31}\$?|[0-9]{1,9}", re.ASCII)
_BAD_ESCAPE = re.compile(r"\\|%00|%(?![0-9A-Fa-f]{2})", re.ASCII)
_PORT = re.compile(r"[0-9]{1,5}(?![0-9.])", re.ASCII)
_HOST_PORT = re.compile(r"(\[([^\]]*:[^\]]*)\]|[^:\[\]]*):([0-9]{1,5})(?![0-9])", re.ASCII)

_OTHER_METHOD = re.compile(rf"[!#$%&'*+.^_`|~0-9A-Za-z-]{{1,{METHOD_BYTES}}}", re.ASCII)
SCHEMES = {
    **dict.fromkeys(("https", "wss"), (443, ("tls: {}",))),
    **dict.fromkeys(("h2c", "grpc"), (80, ("protocol: http2",))),
    **dict.fromkeys(("h2", "grpcs"), (443, ("protocol: http2", "tls: {}"))),
}
"""The schemes that other products have in the URLs of backends, each with its port and the keys of a pool for it."""


def split_port(text: str, example: str, *, zero: bool) -> tuple[str, int]:
    """Split `host:port` or `[v6]:port`. The host is not checked. With `zero`, the port may be 0."""
    low = 0 if zero else 1
    found = _HOST_PORT.fullmatch(text)
    if found is not None and low <= int(found[3]) <= 65535:
        return found[1] if found[2] is None else found[2], int(found[3])
    raise ValueError(_no_host_and_port(text, example, low))


def _no_host_and_port(text: str, example: str, low: int) -> str:
    if found := _HOST_PORT.fullmatch(text):
        return f"{shown(text)} has the port {found[3]}; a port is {low} to 65535"
    if _is_ipv6(text) or _is_ipv6(text.rpartition(":")[0]):
        return f"{shown(text)}: an IPv6 address must be in brackets; write [address]:port"
    if found := _HOST_PORT.match(text.partition("://")[2] or text):
        return f"{shown(text)} has more than an address and a port; write {found[0]}"
    if text.startswith("["):
        if ":" in text.partition("]")[0]:
            return f"{shown(text)} has no port; write [address]:port, such as [::1]:8080"
        return f"{shown(text)}: brackets hold an IPv6 address; write {example}"
    if port := _PORT.match(text):
        host = example.rpartition(":")[0]
        return f"{shown(text)} is only a port; write address:port, such as {host}:{port[0]}"
    host, colon, port_text = text.rpartition(":")
    if colon and port_text:
        return f"{shown(text)} has the port {shown(port_text)}; a port is {low} to 65535"
    return f"{shown(text)} has no port; write address:port, such as {example}"


def _is_ipv6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


def unix_path(text: str) -> str:
    if not text or "\0" in text:
        raise ValueError("a Unix socket needs a path; write unix:/path/to/socket")
    if len(text.encode()) > UNIX_PATH_MAX:
        raise ValueError(f"the path of a Unix socket has at most {UNIX_PATH_MAX} bytes; {shown(text)} is longer")
    return text


_BIND_OPTIONS = {
    "ssl": "tls",
    **dict.fromkeys(("http2", "alpn", "proto"), "http2"),
    **dict.fromkeys(("proxy_protocol", "accept-proxy"), "proxy_protocol"),
}
"""Maps the options that follow an address in nginx and HAProxy to our equivalent listener keys."""


def bind_address(text: str) -> tuple[str, int]:
    """Parse an address to listen on. Returns the IP address and the port."""
    try:
        host, port = split_port(text, "0.0.0.0:8080", zero=True)
    except ValueError as error:
        keys = dict.fromkeys(_BIND_OPTIONS[word] for word in text.split()[1:] if word in _BIND_OPTIONS)
        rest = f", and {' and '.join(keys)} as keys of the listener" if keys else ""
        raise ValueError(f"{error}{rest}") from None
    if host in ("", "*"):
        raise ValueError(f"{shown(text)} names no address; write 0.0.0.0:{port} for IPv4 or [::]:{port} for IPv6")
    try:
        return str(ipaddress.ip_address(host)), port
    except ValueError as error:
        if host.lower() == "localhost":
            raise ValueError(f"{shown(text)}: write the address itself, 127.0.0.1:{port} or [::1]:{port}") from error
        raise ValueError(
            f"{shown(host)} is not an IP address; write one of this machine's, or 0.0.0.0:{port}"
        ) from error


def backend_address(text: str) -> tuple[str, int]:
    """Parse the address of a backend. Returns an IP address or a host name in lower case, and the port.

    The daemon makes the DNS lookup later. A trailing dot is kept, because it stops resolvers from trying search domains
    (hostname(7)).
    """
    if "://" in text:
        rest = text.partition("://")[2].partition("/")[0]
        raise ValueError(f"{shown(text)} is a URL; write host:port, such as {rest if ':' in rest else rest + ':80'}")
    words = text.split()
    if len(words) > 1 and (address := next(filter(_HOST_PORT.fullmatch, words), "")):
        raise ValueError(f"{shown(text)} has more than an address; {server_line_advice(address, text)}")
    host, port = split_port(text, "127.0.0.1:9001", zero=False)
    if _IPV4.fullmatch(host):
        return host, port
    try:
        return str(ipaddress.ip_address(host)), port
    except ValueError:
        return _host_name(host) + "." * host.endswith("."), port


def service(text: str) -> str:
    """Parse the name of SRV records. Returns it in the form that resolvers need."""
    host, colon, port = text.rpartition(":")
    if colon and _PORT.fullmatch(port):
        raise ValueError(f"{shown(text)} has a port, which SRV records bring; write srv:{host}")
    return _host_name(text) + "." * text.endswith(".")


def name_server(text: str) -> tuple[str, int]:
    """Parse the address of a DNS server. Returns the IP address and the port, which is 53 by default."""
    try:
        return str(ipaddress.ip_address(text.removeprefix("[").removesuffix("]"))), 53
    except ValueError:
        host, port = split_port(text, "10.0.0.2:53", zero=False)
    try:
        return str(ipaddress.ip_address(host)), port
    except ValueError:
        raise ValueError(f"{shown(host)} is not an IP address, and this server is needed to look up names") from None


def server_with_port(text: str, port: int) -> tuple[str, int]:
    """Parse a host name or an IP address that may have a port. `port` is the default."""
    bare = text.removeprefix("[").removesuffix("]")
    if _is_ipv6(bare):
        return bare, port
    return backend_address(text if ":" in text else f"{text}:{port}")


def _host_name(text: str) -> str:
    """Check a host name (RFC 1123). Underscores are allowed, because real host names have them."""
    if variable := _VARIABLE.search(text):
        raise ValueError(f"{shown(text)} is not a host name; for an environment variable, write ${{{variable[1]}}}")
    name = text.lower().removesuffix(".")
    if not name.isascii():
        try:
            ascii_name = name.encode("idna").decode()
        except UnicodeError:
            ascii_name = ""
        if "xn--" not in ascii_name:
            # There is no correct ASCII form to suggest. Either Python could not encode the name, or it has replaced
            # letters such as ß by ASCII letters. That replacement follows the old standard IDNA 2003. It is wrong under
            # IDNA 2008, which keeps these letters.
            ascii_name = "xn--..."
        raise ValueError(f"{shown(text)} is not ASCII; write its ASCII form, {ascii_name}")
    labels = name.split(".")
    if len(name) > 253 or not all(_LABEL.fullmatch(label) for label in labels):
        raise ValueError(
            f"{shown(text)} is not a host name; write letters, digits, - and dots, such as api.example.com"
        )
    if labels[-1].isdigit():
        raise ValueError(
            f"{shown(text)} is neither an IP address nor a host name; an IPv4 address has 4 parts, 0 to 255"
        )
    return name


def host_pattern(text: str) -> str:
    """Parse a host to match: a name, `*.name`, an IPv4 address or an IPv6 address in brackets."""
    if text == "*":
        raise ValueError("`*` matches every host; leave hosts out for that")
    if "/" in text:
        raise ValueError(f"{shown(text)} is not a host; write the name alone and put a path into path or path_prefix")
    if text.startswith("[") and text.endswith("]"):
        try:
            return f"[{ipaddress.IPv6Address(text[1:-1])}]"
        except ValueError as error:
            raise ValueError(f"{shown(text)} is not an IPv6 address in brackets") from error
    host, colon, _ = text.rpartition(":")
    if colon:
        if ":" in host and not host.endswith("]"):
            raise ValueError(f"{shown(text)}: an IPv6 address must be in brackets, such as [::1]")
        raise ValueError(f"{shown(text)} has a port; hosts are matched without it: write {shown(host)}")
    wildcard = text.startswith("*.")
    rest = text[2:] if wildcard else text
    if "*" in rest:
        raise ValueError(f"{shown(text)}: a * stands only as the whole first label, such as *.example.com")
    if not _IPV4.fullmatch(rest):
        return ("*." if wildcard else "") + _host_name(rest)
    if wildcard:
        raise ValueError(f"{shown(text)}: an IP address has no names below it; remove the *.")
    return rest


def server_name(text: str) -> str:
    """Parse a host name or IP address without a port, for the verification of TLS certificates."""
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        if ":" in text:
            raise ValueError(f"{shown(text)} has a port; write the name alone") from None
        return _host_name(text)


def authority(text: str) -> str:
    """Parse the value of a Host field: a host with an optional port."""
    if text.startswith("[") or ":" in text:
        if not text.endswith("]"):
            host, port = split_port(text, "app.example.com:8080", zero=False)
            return f"{authority(f'[{host}]' if ':' in host else host)}:{port}"
        return host_pattern(text)
    return server_name(text)


def network(text: str) -> str:
    """Parse a network in CIDR form. A single address is a network with one address."""
    try:
        return str(ipaddress.ip_network(text))
    except ValueError as error:
        try:
            wide = ipaddress.ip_network(text, strict=False)
        except ValueError:
            raise ValueError(f"{shown(text)} is not a network; {network_advice(text)}") from error
        raise ValueError(
            f"{shown(text)} has bits set beyond its prefix; did you mean {wide} (the network), "
            f"or {text.partition('/')[0]} (that one address)?"
        ) from error


def header_name(text: str) -> str:
    """Check the name of a header field (RFC 9110 section 5.6.2)."""
    if not _TOKEN.fullmatch(text) or len(text) > 256:
        raise ValueError(
            f"{shown(text)} is not a header name; write letters, digits and - only, such as X-Request-Kind"
        )
    return text


def header_value(text: str) -> str:
    """Check the value of a header field: no control characters, and no spaces around it (RFC 9110 section 5.5)."""
    if "\n" in text:
        raise ValueError(
            f"{shown(text)} contains a line break, which a header value cannot have; write > in place of |, and "
            "indent all lines alike"
        )
    if any((ord(char) < 32 and char != "\t") or ord(char) == 127 for char in text):
        raise ValueError(f"{shown(text)} contains a control character, which a header value cannot; remove it")
    if text != text.strip(" \t"):
        raise ValueError(f"{shown(text)} has blanks at its start or end, which a header value cannot; remove them")
    if len(text.encode()) > 8192:
        raise ValueError("a header value has at most 8,192 bytes here, because peers refuse longer ones; shorten it")
    return text


def method(text: str, *, others: bool = False) -> str:
    """Check a method. With `others`, also accept methods that a listener must list in `limits.extra_methods`."""
    if text in METHODS:
        return text
    if text.upper() in METHODS:
        raise ValueError(f"{shown(text)} is not a method, they are case-sensitive; did you mean {text.upper()}?")
    if text.upper() in ("CONNECT", "TRACE", "PRI"):
        raise ValueError(f"{shown(text)} is refused by the balancer before any route; remove it")
    if not others and not needs_no_entry(text):
        raise ValueError(f"{shown(text)} is not a method; write one word of at most {METHOD_BYTES} capitals")
    if not _OTHER_METHOD.fullmatch(text):
        raise ValueError(f"{shown(text)} is not a method; write one word of at most {METHOD_BYTES} letters")
    return text


def normal_name(text: str) -> str:
    """Return a name in its normal form (Unicode's NFC), independent of how its accents were typed."""
    return str(text) if text.isascii() else unicodedata.normalize("NFC", text)


def name(text: str) -> str:
    """Check the name of a listener, route, pool or backend. Names are used in metrics and in URLs."""
    text = normal_name(text)
    plain = text if text.isascii() else _in_ascii(text)
    if not _NAME.fullmatch(plain):
        near = "" if len(plain) != len(text) else _near_name(text, plain)
        raise ValueError(
            f"{shown(text)} cannot be a name; write letters, digits, _ . : @ / [ ] or -, starting with a letter, a "
            f"digit or _{near}"
        )
    if len(text.encode()) > _NAME_BYTES_MAX:
        raise ValueError(f"{shown(text)} is too long for a name; {_NAME_BYTES_MAX} bytes of UTF-8 are the most")
    return text


def _near_name(text: str, plain: str) -> str:
    """Return the end of an error message that suggests a name like `text`, or "" if there is no suggestion.

    `plain` is `_in_ascii(text)`, and must be as long as `text`. It is used to decide which characters the suggestion
    keeps.
    """
    kept = "".join(char if _NAME_SIGN.fullmatch(sign) else " " for char, sign in zip(text, plain, strict=True))
    near = "-".join(kept.split()).lstrip("-.:@/]")
    return f", such as {shown(near)}" if near else ""


def _in_ascii(text: str) -> str:
    """Replace each letter, digit and accent of any script by `a`."""
    return "".join(
        "a" if not char.isascii() and (char.isalnum() or unicodedata.category(char)[0] == "M") else char
        for char in _JOINER.sub("", text)
    )


def account(text: str) -> str:
    if not _ACCOUNT.fullmatch(text):
        raise ValueError(f"{shown(text)} is not the name or number of an account, such as balancer")
    return text


def url_path(text: str) -> str:
    """Check an absolute URL path. Paths of requests are normalised before they are compared with it."""
    if text.lower() in ("true", "false", "yes", "no", "on", "off"):
        raise ValueError(f"{shown(text)} is not a path; write the path itself, such as /api, or remove the key")
    if not text.startswith("/"):
        raise ValueError(f"{shown(text)} does not start with /; write {shown('/' + text)}")
    for sign, meaning in (("?", "a query; match it with query"), ("#", "a fragment, which no client sends; remove it")):
        if sign in text:
            raise ValueError(f"{shown(text)} contains {meaning}")
    if any(char < " " or char == "\x7f" for char in text):
        raise ValueError(f"{shown(text)} contains a control character, which no path has; remove it")
    if _BAD_ESCAPE.search(text):
        raise ValueError(
            f"{shown(text)} contains a backslash, %00 or a % without two hex digits; write \\ as %5C, % as %25"
        )
    if any(segment in (".", "..") for segment in text.split("/")):
        raise ValueError(f"{shown(text)} contains . or .., which are resolved before routes are matched; remove them")
    return text
