"""Marks for tests that depend on the user who runs them."""

import os

import pytest

KNOWN_OWNER = pytest.mark.skipif(os.geteuid() == 65534, reason="files of `nobody` count as having an unknown owner")
