"""Translates directives of Caddy 1 into directives of Caddy 2. Many files on the web are still written for Caddy 1."""

from typing import Final

from msgspec.structs import replace

from balancer.migration.caddy.blocks import Directive

_OPTIONS: Final = {
    "header_upstream": "header_up",
    "header_downstream": "header_down",
    "health_check": "health_uri",
    "policy": "lb_policy",
}
_NEEDLESS: Final = ("transparent", "websocket", "without")
_WITHOUT_PREFIX: Final = ("root", "redir", "rewrite", "log", "errors", "tls", "proxy", "fastcgi")
"""The first argument of these directives is a file or a whole path, or `_modern` translates it."""


def modernize(sites: list[Directive]) -> None:
    """If a directive shows that the file is for Caddy 1, translate all its sites.

    Caddy 1 sends the files of `root` without a further directive, and its paths are prefixes.
    """
    if not any(_modern(line) != [line] for site in sites for line in site.block):
        return
    for site in sites:
        site.block = [made for line in site.block for made in _modern(_with_prefix(line))]
        names = {line.name: line for line in site.block}
        if "root" in names and "file_server" not in names:
            site.block.append(Directive("file_server", [], names["root"].place))


def _with_prefix(each: Directive) -> Directive:
    if each.name in _WITHOUT_PREFIX or not each.args or not each.args[0].startswith("/"):
        return each
    return replace(each, args=[f"{each.args[0].rstrip('*')}*", *each.args[1:]])


def _modern(each: Directive) -> list[Directive]:
    """Return the directives of Caddy 2 for `each`. In Caddy 1, a path includes all paths below it."""
    name, args = each.name, each.args
    if name == "gzip":
        return [replace(each, name="encode", args=["gzip"], block=[])]
    is_login = name == "basicauth" and len(args) == 3 and not each.block  # a path, a user and a password
    if not is_login and (name not in ("proxy", "fastcgi") or len(args) < 2):
        return [each]
    below = f"{args[0].rstrip('*')}*"
    if is_login:
        return [replace(each, args=[below, *args[1:]])]
    if name == "fastcgi":  # in Caddy 1, `fastcgi` also sends static files
        return [replace(each, name="php_fastcgi", args=[below, args[1]]), replace(each, name="file_server", block=[])]
    options = {line.name: line for line in each.block}
    block = [replace(line, name=_OPTIONS.get(line.name, line.name)) for line in each.block]
    block = [line for line in block if line.name not in _NEEDLESS]
    if "transparent" not in options:
        block.append(Directive("header_up", ["Host", "{upstream_hostport}"], each.place))
    proxy = replace(each, name="reverse_proxy", args=[below, *args[1:]], block=block)
    if "without" not in options:
        return [proxy]
    removed = "".join(options["without"].args).rstrip("/")
    return [Directive("handle_path", [f"{removed}/*"], each.place, [replace(proxy, args=args[1:])])]
