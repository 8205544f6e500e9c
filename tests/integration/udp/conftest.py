import pytest

from tests.support.daemons.udp_site import udp_sites


@pytest.fixture
def open_site(tmp_path):
    with udp_sites(tmp_path) as opened:
        yield opened
