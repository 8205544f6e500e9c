"""Seeded sequences of commands, edits and mishaps at three balancers, judged by docs/concepts/what-is-live.md.

`machine` has the product, `oracle` knows what it must serve, and `sequence` plays both.
"""
