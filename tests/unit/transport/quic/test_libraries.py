"""Our declarations agree with the real headers, and what is missing is explained."""

import functools
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.transport.quic import libraries
from tests.support.network.quic_site import needs_http3
from tests.support.real_parts.programs import in_ci

REAL = ("gnutls/crypto.h", "ngtcp2/ngtcp2_crypto.h", "ngtcp2/ngtcp2_crypto_gnutls.h", "nghttp3/nghttp3.h")


def claims(ours: str) -> Iterator[str]:
    """Yield conditions in C. Our own names begin with `our_` there."""
    yield from (f"(int)our_{name} == (int){name}" for name in re.findall(r"(\w+) = ", ours))
    structures = {name: body for body, name in re.findall(r"typedef struct \{(.*?)\} (\w+);", ours, re.DOTALL)}
    structures |= {alias: structures[name] for name, alias in re.findall(r"typedef (\w+) (\w+);", ours)}
    for name, body in structures.items():
        yield f"sizeof(our_{name}) == sizeof({name})"
        for member in re.findall(r"(\w+)(?:\[\w+\])?[,;]", body):
            yield f"offsetof(our_{name}, {member}) == offsetof({name}, {member})"
            yield f"sizeof(((our_{name} *)0)->{member}) == sizeof((({name} *)0)->{member})"
    for result, name, arguments in re.findall(r"F\(([\w *]+), (\w+), +(\(.*?\))\)(?= +F|\n)", ours.replace("\\\n", "")):
        yield f"__builtin_types_compatible_p(__typeof__({name}), {result} {arguments})"


@pytest.mark.ci
@pytest.mark.real_part("gcc")
def test_constants_layouts_and_prototypes_are_those_of_the_headers(project: Path) -> None:
    if not in_ci() and not all(Path("/usr/include", header).exists() for header in REAL):
        pytest.skip("apt-get install libngtcp2-dev libngtcp2-crypto-gnutls-dev libnghttp3-dev")
    folder = project / "balancer/transport/quic"
    ours = "".join((folder / name).read_text() for name in ("_gnutls.h", "_ngtcp2.h", "_nghttp3.h"))
    checks = [f'_Static_assert({claim}, "");' for claim in claims(ours)]
    assert sum("compatible" in check for check in checks) == len(re.findall(r"F\([\w *]+,", ours))
    renamed = re.sub(r"(?i)\b(?=ngtcp2_|nghttp3_|gnutls_)", "our_", ours)
    source = "\n".join([*(f"#include <{header}>" for header in REAL), renamed, *checks])
    done = subprocess.run(["gcc", "-fsyntax-only", "-xc", "-"], input=source, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@needs_http3
def test_what_is_missing_is_named_with_its_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    assert libraries.versions().startswith("ngtcp2 1.")
    monkeypatch.setattr(libraries, "versions", functools.cache(libraries.versions.__wrapped__))
    monkeypatch.setattr(libraries, "_FILES", ("libabsent.so.1",) * 4)
    assert re.match("libabsent.*install the packages libngtcp2-16", libraries.missing())
    monkeypatch.setitem(sys.modules, "balancer.transport.quic._quic", None)
    assert "was not built" in libraries.missing()
