"""A request as routes see it, for tests of routing."""

from collections.abc import Mapping, Sequence

from balancer.protocols.http1.target import normalise_path, split_query, without_parameters


class FakeRequest:
    """Satisfies routing's Request; `touched` records what was asked for beyond method and host."""

    def __init__(
        self,
        target: bytes = b"/",
        *,
        method: bytes = b"GET",
        host: bytes = b"",
        fields: Mapping[bytes, Sequence[bytes]] | None = None,
    ) -> None:
        self.method = method
        self.host = host
        self.touched: set[str] = set()
        self._target = target
        self._fields = fields or {}

    @property
    def path(self) -> bytes:
        """The path in its normal form, without parameters."""
        self.touched.add("path")
        return without_parameters(self.path_with_parameters)

    @property
    def path_with_parameters(self) -> bytes:
        """The path in its normal form."""
        self.touched.add("path")
        return normalise_path(split_query(self._target)[0])

    @property
    def has_unknown_method(self) -> bool:
        return False

    @property
    def tested_path(self) -> bytes:
        return self.path if "path" in self.touched else b""

    @property
    def unusual_path(self) -> bytes:
        """Each path counts as unusual, once it was asked for."""
        return split_query(self._target)[0] if "path" in self.touched else b""

    @property
    def query(self) -> bytes:
        """The raw query."""
        self.touched.add("query")
        return split_query(self._target)[1]

    def field(self, name: bytes) -> list[bytes]:
        """All values of a field."""
        self.touched.add("field")
        return list(self._fields.get(name, ()))

    def with_path(self, path: bytes) -> FakeRequest:
        """The same with another path."""
        return FakeRequest(path, method=self.method, host=self.host, fields=self._fields)

    def with_method(self, method: bytes) -> FakeRequest:
        """The same with another method."""
        return FakeRequest(self._target, method=method, host=self.host, fields=self._fields)


class NoCertificate:
    def certificate_value(self, name: str) -> bytes:
        return b""
