"""Compression of response bodies: which content coding a client gets, the encoders, and the header fields that change.

Nothing here reads or sends data.
"""
