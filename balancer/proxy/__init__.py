"""The data path of a worker: requests, TCP connections and datagrams, from clients to backends and back.

The folders, from the client to the backend:

- `udp`: the datagrams of clients, and their sessions.
- `downstream`: the connections of clients, in all other protocols.
- `plans`: the configuration in the form that the data path uses.
- `gates`: what a request must pass before the action of its route, such as limits and passwords.
- `logins`: the gates for tokens and OpenID Connect.
- `functions`: the calls of a route's Python function, after its gates.
- `files` and `cache`: responses without a backend.
- `exchange`: one request and its response. Begin with `exchange/exchange.py`.
- `upstream`: attempts, and the streams and connections to backends. It imports none of the other folders.

`server` combines these folders. `worker_context` has the objects that all of them use.
"""
