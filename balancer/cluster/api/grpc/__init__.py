"""etcd's gRPC API, at the address of the JSON API. Start with `server`, which takes each call to its method.

`connection` and `call` carry messages over HTTP/2, and know nothing of etcd. `codec` converts messages with the
descriptors of `schema`, and `long_answers` does so in short steps. `streams` has watch, keepalive and observe.
"""
