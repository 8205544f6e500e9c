"""Backends from the Services of Kubernetes.

`slices` decides which pods are backends. `credentials` finds the API server, `api` makes its two requests, and
`slice_watch` repeats them. `service_backends` connects the watches to the pools, and `last_backends` saves the result.
"""
