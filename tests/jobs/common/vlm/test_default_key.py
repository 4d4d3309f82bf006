"""OpenAI's key goes to no other server unless the recipe asks for that."""

import pytest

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
