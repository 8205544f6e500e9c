"""The URL selects the format, and a refusal shows the service's reason without the URL."""

import pytest

from balancer.config.model import Notify
from balancer.daemon.notify.refusals import refusal
from balancer.daemon.notify.services import format_of, request_target

FLOW = "workflows/0a1b2c3d/triggers/manual/paths/invoke?api-version=1&sp=%2Ftriggers&sig=Zq8x-Ww7%2BkeyPart9"


@pytest.mark.parametrize(
    ("url", "form"),
    [
        (f"https://prod-15.uksouth.logic.azure.com:443/{FLOW}", "teams"),
        (f"https://a.08.environment.api.powerplatform.com/powerautomate/automations/direct/{FLOW}", "teams"),
        ("https://firm.webhook.office.com/webhookb2/a@b/IncomingWebhook/c/d", "teams"),
        ("https://discord.com/channels/1/2", "discord"),
        ("http://relay.test/api/v10/webhooks/123/abc/slack", "discord"),
        ("http://relay.test/v1/spaces/AAAA/messages?key=k", "google_chat"),
        ("https://hooks.slack.com/services/T/B/x", "json"),
        ("https://hooks.slack.com/workflows/T/A/1/x", "json"),
        ("https://notdiscord.com/api/webhooks/alerts", "json"),
    ],
)
def test_the_url_selects_the_format(url: str, form: str) -> None:
    assert format_of(Notify(url=url)) == form
    assert format_of(Notify(url=url, format="json")) == "json"


@pytest.mark.parametrize("end", ["?thread_id=7", "/slack?thread_id=7", "/github/?wait=false&thread_id=7"])
def test_discord_is_asked_to_confirm_its_own_format(end: str) -> None:
    settings = Notify(url=f"https://discord.com/api/webhooks/1/a{end}")
    assert request_target(settings) == "/api/webhooks/1/a?thread_id=7&wait=true"


@pytest.mark.parametrize(
    ("service", "status", "body", "end"),
    [
        ("discord", 404, b'{"message": "Unknown Webhook", "code": 10015}', "status 404 (Unknown Webhook)"),
        ("discord", 400, b'{"content": ["Must be 2000 or fewer in length."]}', "(Must be 2000 or fewer in length.)"),
        (
            "discord",
            400,
            b'{"message": "Invalid", "errors": {"content": {"_errors": [{"code": "X", "message": "Too long"}]}}}',
            "(Invalid; Too long)",
        ),
        ("google_chat", 400, b'{"error": {"code": 400, "message": "Bad\\n\\u001bJSON", "status": "X"}}', "(Bad JSON)"),
        ("teams", 400, b'{"error": {"message": "The workflow \'0A1B2C3D\' is off"}}', "(The workflow '***' is off)"),
        ("teams", 200, b"Microsoft Teams endpoint returned HTTP error 413", "returned HTTP error 413)"),
        ("teams", 200, b"<!DOCTYPE html>", "not of a channel"),
        ("json", 404, b"sig Zq8x-Ww7+keyPart9, xkeyPart9, keyPar", "(sig ***-***+***, ***, ***)"),
        ("json", 502, b"<html>Bad gateway</html>", "status 502"),
        ("json", 500, b"\xff" * 1000, "...)"),
        ("json", 500, b'"\xff"', '")'),
        ("json", 500, b"[" * 16_000, "...)"),
    ],
    ids=lambda each: str(each)[:20],
)
def test_a_refusal_has_the_reason(service: str, status: int, body: bytes, end: str) -> None:
    assert refusal(status, body, service, f"https://flows.test/{FLOW}").endswith(end)


@pytest.mark.parametrize(("service", "body"), [("teams", b""), ("json", b"<html>"), ("discord", b'"delivery failed"')])
def test_other_successes_are_no_refusal(service: str, body: bytes) -> None:
    assert refusal(202, body, service, "") == ""
