"""The choice of a precompressed file."""

import pytest

from balancer.proxy.files.disk.precompressed import FIELD_BYTES_MAX, accepted


@pytest.mark.parametrize(
    ("field", "codings"),
    [
        (b"gzip, deflate, br, zstd", [b"br", b"zstd", b"gzip"]),
        (b"gzip;q=1.0, br;q=0.5", [b"gzip", b"br"]),
        (b"gzip; Q=0, br ; q=0.000", []),
        (b"GZIP", [b"gzip"]),
        (b"x-gzip", [b"gzip"]),
        (b"*", []),
        (b"identity,,gzip,br;q=nothing;x=1", [b"gzip"]),
        (b"gzip;q=0.5, identity", []),
        (b"br;q=1.2.3", []),
        (b"", []),
        (b"gzip," + b"x" * FIELD_BYTES_MAX, []),
    ],
)
def test_the_preferred_codings_come_first(field: bytes, codings: list[bytes]) -> None:
    assert accepted(field) == codings
