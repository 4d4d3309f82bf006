"""URLs lose their secrets in messages and logs, and keep everything else."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.launching.messages import MessageReporter
from nextscale.infra.system.terminal_text import escape_controls, printable
from nextscale.infra.system.url_secrets import remove_url_secrets

KEY = "5ec7e7" * 6
CLEANED = {
    "https://jane:hunter2@a.test/2.jpg?X-Amz-Credential=AKIAEXAMPLE&X-Amz-Signature=5ec7e7": "https://a.test/2.jpg",
    "https://a.test/2.jpg?X-Amz-Date=2024&versionId=7&X-Amz-Security-Token=a%2Fb": "https://a.test/2.jpg?versionId=7",
    "https://a.test/2.jpg?GoogleAccessId=me%40a.test&Expires=1&Signature=a%3D": "https://a.test/2.jpg",
    "https://a.test/2.jpg?sv=2022&se=2024-01-01T00:00Z&sp=r&sig=a%2B#top": "https://a.test/2.jpg#top",
    "https://a.test/?Policy=e30_&Signature=a~b&Key-Pair-Id=K2": "https://a.test/",
    "https://a.test/?token=abc&raw&w=64": "https://a.test/?raw&w=64",
    "https://a.test/?w=64&API_KEY=abc&h=a+b%20c": "https://a.test/?w=64&h=a+b%20c",
    "https://a.test/?token=abc&amp;w=64": "https://a.test/?w=64",
    f"https://a.test/?key={KEY}&q=cats": "https://a.test/?q=cats",
    "https://a.test/#access_token=abc&state=1": "https://a.test/#state=1",
    "https://a.test/a;jsessionid=abc?id=1": "https://a.test/a?id=1",
    "https://ghp_abc@a.test:8000/a@b": "https://a.test:8000/a@b",
    "git+ssh://git:hunter2@a.test/b.git": "git+ssh://a.test/b.git",
    "git+https://ghp_abc@a.test/b.git": "git+https://a.test/b.git",
    "postgresql://jane:p@ss@db.test/runs": "postgresql://db.test/runs",
    "ftp://jane@b.test:a/b#c@[::1]:21/a": "ftp://[::1]:21/a",
    "https://a.test/?u=https%3A%2F%2Fj%3Ap%40b.test%2F%3Ftoken%3Da&w=1": "https://a.test/?u=https%3A%2F%2Fb.test%2F&w=1",
    "https://a.test/web/https://j:p@b.test/?token=a": "https://a.test/web/https://b.test/",
    "See [it](https://a.test/?token=a.b), or https://j:p@b.test?sig=c.": "See [it](https://a.test/), or https://b.test.",
    f"https://a.test/file/bot123456789:{KEY}/a.jpg": "https://a.test/file/bot[secret]/a.jpg",
    f"https://hooks.slack.com/services/T01/B02/{KEY}": "https://hooks.slack.com/services/[secret]",
    f"export GITHUB_TOKEN=ghp_{KEY}": "export GITHUB_TOKEN=[secret]",
    "https://a.test/?token=ABC123DEF&api_key={key}": "https://a.test/?api_key={key}",
    "https://{user}:hunter2@a.test/ https://j:$ecr3t@a.test/": "https://a.test/ https://a.test/",
    "见https://a.test/?token=abc。谢谢": "见https://a.test/。谢谢",
}
UNCHANGED = [
    "https://example.org/view?id=42",
    "https://a.test/?key=sunset&s=cats&expires=never&user=ann&author=bo&design=1&q=",
    f"https://a.test/?id={KEY}&title=花#part=2",
    "https://www.flickr.com/photos/101181388@N07",
    "http://localhost:8000/@ann",
    "https://a.test?from=ann@b.test",
    "https://a.test,ann@b.test",
    "https://a.test，联系ann@b.test",
    "hf://datasets/owner/name@0123abc/data",
    "git+ssh://git@a.test/owner/name.git@v1",
    "ssh://git@a.test:22/name.git",
    "abfss://photos@account.dfs.core.windows.net/a",
    "https://a.test/?api_key={key}&token=YOUR_TOKEN&password=%s&secret=${SECRET}&sig=$SIG&apikey=<key>",
    "url = 'https://a.test/?token=' + token",
    "https://oauth2:${TOKEN}@a.test/ mysql://user:password@db.test s3://anonymous@photos ssh://deploy@a.test",
    f"https://a.test/65535/52345678901_{KEY}_b.jpg risk-{'a1' * 24} ghp_{'x' * 36}",
    "set token=abc, or ask ann@b.test?password=no",
]


@pytest.mark.parametrize(("text", "cleaned"), CLEANED.items())
def test_secrets_are_removed(text, cleaned):
    assert remove_url_secrets(text) == cleaned
    assert remove_url_secrets(cleaned) == cleaned


@pytest.mark.parametrize("text", UNCHANGED)
def test_ordinary_urls_stay(text):
    assert remove_url_secrets(text) == text


@given(st.permutations(["id=42", "token=a.b", "w=", "raw", "X-Goog-Signature=5e"]))
def test_the_other_parameters_keep_their_order(parameters):
    kept = [one for one in parameters if one in ("id=42", "w=", "raw")]
    assert remove_url_secrets("https://a.test/?" + "&".join(parameters)) == "https://a.test/?" + "&".join(
        kept
    )


def test_errors_and_logs_have_no_secrets():
    url = f"https://jane:{'hunter2' * 40}@a.test/v1?id=1&token=hunter2"
    error = UserError(f"{url} refuses", url, f"Open {url}")
    report = MessageReporter(log := io.StringIO())
    report.log(f"asking {url}")
    report.error(error)
    for text in (str(error), one_line(OSError(url)), printable(url), *log.getvalue().strip().split("\n\n")):
        assert "hunter2" not in text
        assert "https://a.test/v1?id=1" in text
    assert escape_controls(url) == url
