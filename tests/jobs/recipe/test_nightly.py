"""The recipe's section `nightly`: its validation, and that it affects nothing that is stored."""

from __future__ import annotations

import pytest
from dagster._utils.schedules import is_valid_cron_string, schedule_execution_time_iterator
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import ValidationError
from small_project import small_recipe

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe.nightly_section import Nightly


@pytest.mark.parametrize(
    "cron", ["0 2 * * *", "*/15 0-6 * * MON-fri", "0 3 1,15 jan-jun/2 *", "5/10 * 29 2 7", "@daily"]
)
def test_standard_expressions_are_accepted(cron: str) -> None:
    assert Nightly(cron=cron).cron == cron
    assert is_valid_cron_string(cron)


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("cron=every night", "'every night' is not a cron expression of five fields"),
        ("cron=0 0 2 * * *", "is not a cron expression of five fields"),
        ("cron=0 24 * * *", "'24' is not a valid hour"),
        ("cron=0 2 * * fry", "'fry' is not a valid day of the week"),
        ("cron=0 */0 * * *", "'*/0' is not a valid hour"),
        ("cron=0 2 30 2 *", "names a date that does not exist"),
        ("timezone=Berlin", "'Berlin' is not a time zone. Did you mean 'Europe/Berlin'?"),
        ("timezone=Europe", "'Europe' is not a time zone"),
        ("timezone=../UTC", "'../UTC' is not a time zone"),
        ("timezone=UTC+2", "'UTC+2' is not a time zone"),
    ],
)
def test_a_mistake_is_one_line(setting: str, message: str) -> None:
    with pytest.raises(UserError) as caught:
        small_recipe(f"nightly.{setting}")
    assert message in str(caught.value)
    assert f"nightly.{setting.partition('=')[0]}" in str(caught.value)


VALUES = st.sampled_from(["0", "1", "2", "5", "6", "7", "12", "23", "30", "31", "59", "feb", "sun", "sat"])
RANGES = st.one_of(st.just("*"), VALUES, st.builds("{}-{}".format, VALUES, VALUES))
TERMS = st.one_of(RANGES, st.builds("{}/{}".format, RANGES, VALUES))
FIELDS = st.lists(TERMS, min_size=1, max_size=2).map(",".join)


@settings(max_examples=300, deadline=None)
@given(st.dictionaries(st.integers(0, 4), FIELDS, min_size=1, max_size=2))
def test_dagster_can_schedule_every_accepted_expression(fields: dict[int, str]) -> None:
    try:
        cron = Nightly(cron=" ".join(fields.get(number, "*") for number in range(5))).cron
    except ValidationError:
        return
    assert is_valid_cron_string(cron)
    assert next(schedule_execution_time_iterator(1.8e9, cron, "UTC"))


def test_the_section_changes_no_fingerprint() -> None:
    default, changed = small_recipe(), small_recipe("nightly={cron: 0 4 * * *, timezone: Asia/Tokyo}")
    assert changed.model_dump()["nightly"] == {"cron": "0 4 * * *", "timezone": "Asia/Tokyo"}
    versions = [[asset.code_version(recipe) for asset in job_assets(recipe)] for recipe in (default, changed)]
    assert versions[0] == versions[1]
