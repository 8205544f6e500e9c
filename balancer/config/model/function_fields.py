"""Which changes of `headers.request` a Python function sees.

Invariant: a function never takes the backend's credential for one that the client has sent.
"""

from typing import Final

from balancer.config.model.value_names import PLACEHOLDER, named

_CREDENTIAL_ENDINGS: Final = ("authorization", "cookie", "api-key", "apikey", "token")
_SEPARATORS: Final = " ,:/"


def spelling(name: str) -> str:
    return name.lower().replace("_", "-")


def stays_as_sent(name: str) -> bool:
    """Host has selected the route. A credential proves itself, and the function may be there to check it."""
    return name.lower() == "host" or spelling(name).endswith(_CREDENTIAL_ENDINGS)


def is_shown(name: str, text: str) -> bool:
    """Whether the function sees `text` in the field `name`. Fixed text or a lookup table may hold a credential."""
    if stays_as_sent(name) or any(value.startswith(("python.", "map.")) for value in named(text)):
        return False
    if name.lower() == "x-forwarded-proto":  # often fixed behind a proxy that ends TLS
        return True
    fixed = PLACEHOLDER.sub(r"\g<literal>", text)
    return not fixed.strip(_SEPARATORS)
