"""OpenAI's key goes to no other server unless the recipe asks for that."""

import pytest
from common.vlm.questions import GOOD, question
from common.vlm.server import VlmServer

from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.server import read_key
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint


@pytest.mark.parametrize(
    ("settings", "is_sent"),
    [
        ({"base_url": "https://a.test/v1"}, False),
        ({"base_url": "https://api.openai.com.a.test/v1"}, False),
        ({"base_url": "https://a.test/v1", "api_key": "OPENAI_API_KEY"}, True),
        ({"base_url": "https://api.openai.com/v1"}, True),
    ],
)
def test_the_key_is_sent_only_to_openai_or_on_request(monkeypatch, settings, is_sent):
    monkeypatch.setenv("OPENAI_API_KEY", "made-up")
    assert (read_key(OpenAiEndpoint(model="m", **settings)) == "made-up") == is_sent


def test_another_server_gets_the_key_of_the_recipe_and_no_variable_of_openai(monkeypatch):
    for name in ("API_KEY", "ADMIN_KEY", "ORG_ID", "PROJECT_ID"):
        monkeypatch.setenv(f"OPENAI_{name}", "private")
    monkeypatch.setenv("OPENAI_CUSTOM_HEADERS", "authorization: Bearer private\nHelicone-Auth: private")
    monkeypatch.setenv("OTHER_KEY", "of-the-recipe")
    with VlmServer(lambda _: GOOD, key="of-the-recipe") as server:
        (reply,) = open_vlm(server.settings(api_key="OTHER_KEY"), None).ask([question(0)])
    (sent,) = server.headers
    assert reply.answer
    assert "private" not in sent
