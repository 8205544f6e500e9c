"""The dashboard of a daemon in a real browser."""

from tests.support.daemons.generated_token import generated_token
from tests.support.real_parts.browser_page import Page

# The page shows words between backticks as code. This script puts the backticks back.
_FIRST_PROBLEM = """(() => {
    const problem = document.querySelector(".problem");
    if (!problem) return document.getElementById("problems").innerText;
    if (/`.+`/.test(problem.textContent)) return "backticks are visible: " + problem.textContent.match(/`.+`/);
    const copy = problem.cloneNode(true);
    for (const code of copy.querySelectorAll("code")) code.replaceWith("`" + code.textContent + "`");
    problem.after(copy);
    const text = copy.innerText;
    copy.remove();
    return text;
})()"""


def open_dashboard(page: Page, admin_url: str) -> None:
    """Load the dashboard with the generated token, if there is one, and wait until it shows data."""
    token = generated_token(admin_url)
    page.leave()  # a new fragment alone would load nothing
    page.visit(admin_url)
    page.load(f"/#token={token}" if token else "/")
    page.wait_for("#problems h2")


def first_message(page: Page, admin_url: str) -> str:
    """Load the dashboard, and return the visible text of its first problem, with place, cause and remedy.

    Code is between backticks, as in `balancer status`. Without a problem, the text begins with "All is well".
    """
    open_dashboard(page, admin_url)
    return str(page.run(_FIRST_PROBLEM))
