"""Determines from the content of a configuration which product it belongs to."""

import re
from typing import Final

NAMES: Final = ("nginx", "haproxy", "caddy", "traefik")
_NGINX: Final = re.compile(
    r"(?m)^\s*(?:(?:http|events|stream|server|location\b[^{};]*|upstream\s+[\w.-]+)\s*\{"
    r"|(?:listen|server_name|proxy_pass|worker_processes|include|root|ssl_certificate|proxy_set_header|add_header)"
    r"\s[^{}]*;)"
)
_HAPROXY: Final = re.compile(r"(?m)^\s*(?:(?:global|defaults)\b|(?:frontend|backend|listen)\s+[^\s{;]+)[^{};]*$")
_CADDY: Final = re.compile(
    r"(?m)^\s*(?:reverse_proxy|file_server|php_fastcgi|handle(?:_path)?|encode|redir|respond|root|header|tls"
    r"|route|import)(?:[ \t][^;]*)?$"
    r"|^[^\s#{};][^;{}]*\{\s*$|^\{\s*$"
)
_TRAEFIK: Final = re.compile(
    r"(?m)^\s*(?i:entrypoints|routers|middlewares|serverstransports?|loadbalancer|certificatesresolvers|providers)"
    r"[ \t]*:[ \t\r]*(?:[#{].*)?$"
    r"|^\s*\[+(?i:entrypoints|http|tls|providers|certificatesresolvers)\b"  # TOML
    r"|^\s*image:[ \t]*(?:\S*[/{:-]|[\"'])?traefik(?![\w/-])"  # a Compose file
    r"|^\s*-\s*[\"']?--(?i:entrypoints)\.|^[ \t]+traefik:[ \t\r]*\n(?:.*\n){0,4}[ \t]+build:"  # one with its own image
)
_YAML_SECTION: Final = re.compile(r"(?m)^(?i:http|tcp|udp|tls|entrypoints|providers|services):[ \t\r]*(?:#.*)?$")
_LONG_TEXT: Final = re.compile(r'(?m)^[ \t]*#.*|(?<=\s)(?:"[^"]*"|`[^`]*`|<<(\w+)\n(?s:.*?)\1)')
"""A comment, a quoted text or a heredoc. Its lines can look like those of any product."""


def product(text: str, name: str) -> str:
    """Return the product that the configuration `text` is for, or "" if this is not clear. `name` is the file name."""
    if _YAML_SECTION.search(text) and _TRAEFIK.search(text):
        return "traefik"
    text = _LONG_TEXT.sub(lambda found: '""' if "\n" in found[0] else found[0], text)
    scores = {
        "nginx": 2 * len(_NGINX.findall(text)) + len(re.findall(r";[ \t]*(?:#.*)?$", text, re.MULTILINE)),
        "haproxy": 2 * len(_HAPROXY.findall(text)),
        "caddy": len(_CADDY.findall(text)),
        "traefik": 3 * len(_TRAEFIK.findall(text)),
    }
    for word, kind in (("caddyfile", "caddy"), ("haproxy", "haproxy"), ("nginx", "nginx")):
        if word in name.lower():
            scores[kind] += 2 if scores[kind] or kind == "caddy" else 0
    best = max(scores, key=lambda each: scores[each])
    return best if scores[best] else ""
