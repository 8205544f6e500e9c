"""The configuration in the form that the data path uses. Plans never change: a reload makes new ones.

- `snapshot` has the plans of listeners, routes and pools. `snapshot_builder` makes them, with the help of `routes`.
- `live_states` keeps what a reload must not reset.
- `route_edits` combines the header changes of a listener, a host and a route.
- `preflights` answers preflight requests (CORS), and `challenges` answers the authorities of automatic certificates.
"""
