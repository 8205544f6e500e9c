"""Decides which certificates of a listener are used for each server name that clients send."""

from collections.abc import Iterable, Sequence

from balancer.transport.tls.x509 import Certificate


def by_name(certificates: Sequence[Certificate]) -> dict[str, tuple[int, ...]]:
    """For each server name, return the positions of its certificates in `certificates`. O(names).

    A name gets at most one certificate of each key type, so that each client finds a type that it supports. The first
    certificate for the exact name has priority, and wildcard certificates only add missing key types.
    """
    exact: dict[str, list[int]] = {}
    for place, certificate in enumerate(certificates):
        for name in certificate.names:
            exact.setdefault(name, []).append(place)
    return {
        name: _one_per_type(certificates, [*places, *exact.get(f"*.{name.partition('.')[2]}", ())])
        for name, places in exact.items()
    }


def for_unknown_names(certificates: Sequence[Certificate]) -> tuple[int, ...]:
    """Return the positions of the certificates for clients that send no server name, or an unknown one.

    These clients get the first certificate. Certificates with other key types are offered too, if they are valid for
    the first name in that certificate.
    """
    site = set(certificates[0].names[:1])
    return _one_per_type(certificates, [0, *(place for place, one in enumerate(certificates) if site & {*one.names})])


def _one_per_type(certificates: Sequence[Certificate], places: Iterable[int]) -> tuple[int, ...]:
    chosen: dict[str, int] = {}
    for place in places:
        chosen.setdefault(certificates[place].key_type, place)
    return tuple(sorted(chosen.values()))
