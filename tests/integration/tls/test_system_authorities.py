"""A reload reads the system's certificate authorities again."""

from contextlib import closing
from pathlib import Path

from click.testing import CliRunner

from balancer.cli.main import main
from tests.integration.tls.test_tls import server_side
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import get
from tests.support.daemons.scripted import Origin
from tests.support.network.certificates import authority


def test_an_added_authority_is_trusted_and_a_removed_one_is_not(tmp_path: Path) -> None:
    bundle = tmp_path / "bundle.pem"
    bundle.touch()
    with closing(Origin(tls=server_side("127.0.0.1"))) as origin:
        file = {
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"pool": "web"}],
            "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"], "tls": {}, "outlier_detection": "off"}},
        }
        with Daemon(file, tmp_path, environ={"SSL_CERT_FILE": str(bundle)}) as daemon:
            reload = ["reload", "--admin", daemon.admin]
            assert "nothing differs" in CliRunner().invoke(main, reload).output
            for content, status in ((authority().cert_path.read_bytes(), 200), (b"", 502)):
                bundle.write_bytes(content)
                assert "authorities have changed" in CliRunner().invoke(main, reload).output
                assert get(daemon.address("web"), "/")[0] == status
