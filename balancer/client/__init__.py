"""A client for the embedded cluster, or for an etcd of version 3.4 or newer. It uses etcd's v3 JSON API.

    async with Coordination(["http://127.0.0.1:2379"]) as client:
        await client.put("color", "green")
        async with client.lock("deploy", ttl=10) as grant:
            await client.txn([grant.guard], then=[put("deployed", "v7")])

`blocking.Coordination` has the same calls for code without asyncio.

The client gives these guarantees. docs/reference/client.md explains them.

- Reads are linearizable by default. If a server fails, the client repeats the read at another server.
- Each change is applied at most once. If the answer of an etcd is lost, the call raises OutcomeUnknownError. The
  embedded cluster recognises a repeated change, so the client repeats it.
- Only one client holds a lock at a time. This needs two conditions: the clocks run at about the same speed, and the
  holder is not paused. A loss interrupts its block. If a condition is not met, the fencing token of the lock still
  protects the data.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from balancer.client.exports import *  # noqa: F403
else:

    def _load_exports() -> None:
        """Load the whole client when the first name is used. The daemon and most commands need only its HTTP part."""
        import balancer.client.exports as exports  # `from` would call `__getattr__`

        globals().update({name: getattr(exports, name) for name in ("__all__", *exports.__all__)})

    def __getattr__(name: str) -> object:
        # Tools such as `inspect` ask all modules for special names.
        if name == "__all__" or not name.startswith("__"):
            _load_exports()
        if name not in globals():
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return globals()[name]

    def __dir__() -> list[str]:
        _load_exports()
        return list(globals())
