"""Explains how the balancer would handle a request, without sending it. Read `way` first, and then `http_way`.

- `question` reads what the user asks, and `explanation` has the form of the answer. `case` has what all steps share.
- `listener_choice` finds the listener, and `route_search` finds the route. `reasons` describes conditions in words.
- `gates`, `backends`, `limits`, `messages` and `notes` each describe one part of the way.
- `field_changes` compares header fields, and `secrecy` decides which values of the configuration the admin API hides.

Invariant: the parser, the routing table, the conditions and the header changes are those of the workers. This package
only calls that code, in the same order as a worker, and describes their results.
"""
