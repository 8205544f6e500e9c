"""libcurl abandons an upload that is answered early, and waits for the end of its stream."""

from io import BytesIO

import pycurl
import pytest

from tests.support.daemons.scripted import PATIENCE
from tests.support.daemons.usual_site import SHOP, usual_site

HTTP2, HTTP3 = pycurl.CURL_HTTP_VERSION_2, pycurl.CURL_HTTP_VERSION_3ONLY


@pytest.fixture(scope="module")
def site():
    with usual_site() as site:
        yield site


@pytest.mark.parametrize(
    ("version", "path", "status"),
    [(HTTP2, "/old/x", 308), (HTTP3, "/old/x", 308), (HTTP3, "/files/x", 404), (HTTP3, "/pool/x", 413)],
)
def test_libcurl_gets_an_early_answer(site, version, path, status):
    curl = pycurl.Curl()
    options = {
        pycurl.URL: f"https://{SHOP}:{site.port}{path}",
        pycurl.RESOLVE: [f"{SHOP}:{site.port}:127.0.0.1"],
        pycurl.SSL_VERIFYPEER: 0,
        pycurl.HTTP_VERSION: version,
        pycurl.POSTFIELDS: b"x" * 2_000_000,
        pycurl.WRITEDATA: BytesIO(),
        pycurl.TIMEOUT: int(PATIENCE),
    }
    for option, value in options.items():
        curl.setopt(option, value)
    curl.perform()
    assert curl.getinfo(pycurl.RESPONSE_CODE) == status
