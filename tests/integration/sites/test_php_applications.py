"""The examples for PHP applications in docs/how-to/php.md, with the real applications and a real browser."""

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.real_parts.browser_page import Page
from tests.support.real_parts.php_applications import PASSWORD, USER, PhpApplications

pytestmark = [
    pytest.mark.ci,
    pytest.mark.real_part("chromium", "dovecot", "mariadbd", "php-fpm8.2", "php8.2", "unshare"),
    pytest.mark.real_part("wordpress", "phpmyadmin", "mediawiki", "roundcube", "dokuwiki"),
    pytest.mark.timeout(200),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can lay copies over the folders of the packages"),
]
DOCS = Path(__file__).parents[3] / "docs/how-to/php.md"
PRIVATE = {
    "phpmyadmin": ["/phpmyadmin/libraries/vendor_config.php"],
    "mediawiki": ["/mediawiki/maintenance/install.php", "/mediawiki/images/a/upload.php"],
    "dokuwiki": ["/dokuwiki/inc/init.php"],
}


@pytest.fixture(scope="module")
def applications(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PhpApplications]:
    with PhpApplications(tmp_path_factory.mktemp("php")) as applications:
        yield applications


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page(tmp_path_factory.mktemp("browser")) as page:
        yield page


def wordpress(page: Page) -> None:
    page.open("/wp-admin/install.php")
    page.submit("#submit", weblog_title="Blog", user_login=USER, pass1=PASSWORD, admin_email="admin@example.com")
    page.open("/")
    assert page.has("a[href*='hello-world']")
    page.open("/wp-login.php")
    page.submit("#wp-submit", user_login=USER, user_pass=PASSWORD)
    assert page.has("#dashboard-widgets")


def phpmyadmin(page: Page) -> None:
    page.open("/phpmyadmin")
    page.submit("#input_go", input_username=USER, input_password=PASSWORD)
    assert page.has("#pma_navigation_tree")


def mediawiki(page: Page) -> None:
    page.open("/mediawiki/")
    assert page.has("#firstHeading")
    page.open("/mediawiki/index.php/Special:UserLogin")
    page.submit("#wpLoginAttempt", wpName1=USER, wpPassword1=PASSWORD)
    assert page.has("#pt-userpage")


def roundcube(page: Page) -> None:
    page.open("/")
    page.submit("#rcmloginsubmit", rcmloginuser=USER, rcmloginpwd=PASSWORD)
    assert page.has("#messagelist")


def dokuwiki(page: Page) -> None:
    page.open("/dokuwiki/")
    page.open("/dokuwiki/doku.php?do=login")
    page.run(f"document.querySelector('input[name=u]').value = {USER!r}")
    page.run(f"document.querySelector('input[name=p]').value = {PASSWORD!r}")
    page.submit("#dw__login button[type=submit]")
    assert page.has(".user")


@pytest.mark.parametrize("use", [wordpress, phpmyadmin, mediawiki, roundcube, dokuwiki])
def test_an_application_works_with_the_example_of_the_docs(
    applications: PhpApplications, page: Page, use: Callable[[Page], None], tmp_path: Path
) -> None:
    """No request of its pages fails."""
    name = use.__name__
    examples = re.findall(r"```yaml\n(.*?)```", DOCS.read_text(), re.DOTALL)
    (example,) = [each for each in examples if f"  - name: {name}\n" in each]
    example += re.sub(r"routes:\n(?: .*\n)+", "", examples[0])  # the listener and the pool of the first example
    example = example.replace("0.0.0.0:8080", "127.0.0.1:0").replace("unix:/run/php/php-fpm.sock", applications.address)
    with Daemon(example, tmp_path) as daemon:
        site = daemon.listening["web"][0].rstrip("/")
        page.visit(site)
        use(page)
        for path in PRIVATE.get(name, ()):
            assert httpx.get(site + path).status_code == 403
    assert page.failures == []
