"""The media type of a file, by the extension of its name.

The list has the types of nginx (`mime.types`), and some newer types that browsers require for modules, fonts and web
app manifests. Text types get the charset UTF-8; these are the types to which nginx's `charset` applies. If the content
has another charset, none is added, because the charset in the header would override the charset that the page declares.
"""

import codecs
import re
from typing import Final

UNKNOWN: Final = b"application/octet-stream"
_UTF_8: Final = "; charset=utf-8"

_OF_NGINX: Final = {
    f"text/html{_UTF_8}": "html htm shtml",
    "text/css": "css",
    f"text/xml{_UTF_8}": "xml",
    "image/gif": "gif",
    "image/jpeg": "jpeg jpg",
    f"application/javascript{_UTF_8}": "js",
    "application/atom+xml": "atom",
    f"application/rss+xml{_UTF_8}": "rss",
    "text/mathml": "mml",
    f"text/plain{_UTF_8}": "txt",
    "text/vnd.sun.j2me.app-descriptor": "jad",
    f"text/vnd.wap.wml{_UTF_8}": "wml",
    "text/x-component": "htc",
    "image/avif": "avif",
    "image/png": "png",
    "image/svg+xml": "svg svgz",
    "image/tiff": "tif tiff",
    "image/vnd.wap.wbmp": "wbmp",
    "image/webp": "webp",
    "image/x-icon": "ico",
    "image/x-jng": "jng",
    "image/x-ms-bmp": "bmp",
    "font/woff": "woff",
    "font/woff2": "woff2",
    "application/java-archive": "jar war ear",
    "application/json": "json",
    "application/mac-binhex40": "hqx",
    "application/msword": "doc",
    "application/pdf": "pdf",
    "application/postscript": "ps eps ai",
    "application/rtf": "rtf",
    "application/vnd.apple.mpegurl": "m3u8",
    "application/vnd.google-earth.kml+xml": "kml",
    "application/vnd.google-earth.kmz": "kmz",
    "application/vnd.ms-excel": "xls",
    "application/vnd.ms-fontobject": "eot",
    "application/vnd.ms-powerpoint": "ppt",
    "application/vnd.oasis.opendocument.graphics": "odg",
    "application/vnd.oasis.opendocument.presentation": "odp",
    "application/vnd.oasis.opendocument.spreadsheet": "ods",
    "application/vnd.oasis.opendocument.text": "odt",
    "application/vnd.openxmlformats-officedocument.presentationml.presentation": "pptx",
    "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet": "xlsx",
    "application/vnd.openxmlformats-officedocument.wordprocessingml.document": "docx",
    "application/vnd.wap.wmlc": "wmlc",
    "application/wasm": "wasm",
    "application/x-7z-compressed": "7z",
    "application/x-cocoa": "cco",
    "application/x-java-archive-diff": "jardiff",
    "application/x-java-jnlp-file": "jnlp",
    "application/x-makeself": "run",
    "application/x-perl": "pl pm",
    "application/x-pilot": "prc pdb",
    "application/x-rar-compressed": "rar",
    "application/x-redhat-package-manager": "rpm",
    "application/x-sea": "sea",
    "application/x-shockwave-flash": "swf",
    "application/x-stuffit": "sit",
    "application/x-tcl": "tcl tk",
    "application/x-x509-ca-cert": "der pem crt",
    "application/x-xpinstall": "xpi",
    "application/xhtml+xml": "xhtml",
    "application/xspf+xml": "xspf",
    "application/zip": "zip",
    "audio/midi": "mid midi kar",
    "audio/mpeg": "mp3",
    "audio/ogg": "ogg",
    "audio/x-m4a": "m4a",
    "audio/x-realaudio": "ra",
    "video/3gpp": "3gpp 3gp",
    "video/mp2t": "ts",
    "video/mp4": "mp4",
    "video/mpeg": "mpeg mpg",
    "video/quicktime": "mov",
    "video/webm": "webm",
    "video/x-flv": "flv",
    "video/x-m4v": "m4v",
    "video/x-mng": "mng",
    "video/x-ms-asf": "asx asf",
    "video/x-ms-wmv": "wmv",
    "video/x-msvideo": "avi",
}
BEYOND_NGINX: Final = {
    f"application/javascript{_UTF_8}": "mjs",
    "application/json": "map",
    "application/manifest+json": "webmanifest",
    "audio/aac": "aac",
    "audio/flac": "flac",
    "audio/ogg": "oga opus",
    "audio/wav": "wav",
    "font/otf": "otf",
    "font/ttf": "ttf",
    "image/jxl": "jxl",
    f"text/calendar{_UTF_8}": "ics",
    f"text/csv{_UTF_8}": "csv",
    f"text/markdown{_UTF_8}": "md",
    "text/vtt": "vtt",
    "video/ogg": "ogv",
}
_BY_EXTENSION: Final = {
    extension.encode("ascii"): media_type.encode("ascii")
    for table in (_OF_NGINX, BEYOND_NGINX)
    for media_type, extensions in table.items()
    for extension in extensions.split()
}


_COMMENT: Final = re.compile(rb"<!--.*?-->", re.DOTALL)
_CHARSET: Final = re.compile(
    rb"""<meta\s[^>]*?charset\s*=\s*["']?\s*([^\s"'/>;]+)|<\?xml\s[^>]*?encoding\s*=\s*["']([^"']+)""", re.IGNORECASE
)
_CHARSET_WITHIN: Final = 1024  # browsers search only this many first bytes of a page for its charset
_UTF_8_BYTES: Final = _UTF_8.encode("ascii")
_UTF_8_NAMES: Final = (b"utf-8", b"utf8")


def media_type(path: bytes, start: bytes = b"", *, is_whole: bool = True) -> bytes:
    """Return the Content-Type of a file. `start` is the beginning of its content, or all of it with `is_whole`."""
    stem, dot, extension = path.rpartition(b"/")[2].rpartition(b".")
    found = _BY_EXTENSION.get(extension.lower(), UNKNOWN) if dot and stem else UNKNOWN
    bare = found.removesuffix(_UTF_8_BYTES)
    return found if bare == found or _is_utf_8(start, is_whole=is_whole) else bare


def _is_utf_8(start: bytes, *, is_whole: bool) -> bool:
    """Whether text is valid UTF-8 and names no other charset."""
    named = _CHARSET.search(_COMMENT.sub(b"", start[:_CHARSET_WITHIN]))
    if named is not None and (named[1] or named[2]).lower() not in _UTF_8_NAMES:
        return False
    try:
        codecs.utf_8_decode(start, "strict", is_whole)
    except UnicodeDecodeError:
        return False
    return True
