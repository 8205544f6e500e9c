"""The cache in the data path. It comes after the gates of a route, and before its pool.

`cached_route` answers hits at once. Every other request becomes a `lookup`, which waits for the store. One request gets
the right to fill the entry, and starts a `fetch`, which goes on if its client leaves. `answers` sends a stored
response, and `entry_stream` reads its body. A `follower` reads a body that is still arriving. `cached_response` has the
data that a worker prepares for later hits. `results` has the words for logs and metrics.

`balancer/cache/rules/` makes the decisions, and `balancer/cache/store/` keeps the responses.
"""
