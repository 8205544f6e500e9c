"""Reads Accept-Encoding (RFC 9110 section 12.5.3), for compression and for precompressed files."""

import re

_ELEMENT = re.compile(
    rb"[ \t]*([!#$%&'*+\-.^_`|~0-9a-z]+)[ \t]*(?:;[ \t]*q[ \t]*=[ \t]*(0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?)[ \t]*)?"
).fullmatch
_OLD_NAMES = {b"x-gzip": b"gzip"}  # RFC 9110 section 8.4.1.3


def weights_of(value: bytes) -> dict[bytes, float]:
    """Return the weight of each valid element of a value in lower case, from 0.0 (not acceptable) to 1.0."""
    weights = {}
    for element in value.split(b","):
        match = _ELEMENT(element)
        if match is not None:
            name, weight = match.groups()
            weights[_OLD_NAMES.get(name, name)] = 1.0 if weight is None else float(weight)
    return weights
