"""Finds the protections of an original, and requests that they must refuse. `diagnosis.import_audit` tries these.

Invariant: this package is a control for the readers. It shares their parsers, but no code that translates.
"""
