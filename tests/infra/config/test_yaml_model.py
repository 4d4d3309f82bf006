"""Errors in a recipe name the line, the key as it was typed, and the right one."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, ConfigDict, Field, model_validator

from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.infra.errors import UserError


class Strict(BaseModel):
    model_config = ConfigDict(extra="forbid")


class Circle(Strict):
    kind: Literal["circle"]
    radius: float = Field(gt=0)


class Square(Strict):
    kind: Literal["square"]
    side: float


class Step(Strict):
    size: int
    note: str = ""

    @model_validator(mode="after")
    def _check(self) -> Step:
        if self.size == 13:
            raise ValueError("13 is never a size")
        return self


class Plan(Strict):
    name: str
    shape: Annotated[Circle | Square, Field(discriminator="kind")]
    steps: dict[str, Step] = {}
    sizes: Literal["all"] | list[int] = "all"


GOOD = """\
name: plan
shape:
  kind: circle
  radius: 2
steps:
  first:
    size: 1
  second: {size: 2, note: the last}
sizes:
  - 3
  - 4
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "plan.yaml"
    path.write_text(GOOD)
    return path


def error_of(path: Path, overrides: list[str] | None = None) -> str:
    with pytest.raises(UserError) as caught:
        load_yaml_model(Plan, str(path), overrides)
    assert "\n" not in str(caught.value)
    return str(caught.value).replace(str(path), "FILE")


def test_a_good_file_fills_the_model(file: Path) -> None:
    plan = load_yaml_model(Plan, str(file))
    assert plan.shape == Circle(kind="circle", radius=2)
    assert plan.steps["second"].note == "the last"
    assert plan.sizes == [3, 4]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("name:", "nmae:", "FILE:1: unknown key 'nmae'. Did you mean 'name'?"),
        ("radius:", "raduis:", "FILE:4: unknown key 'shape.raduis'. Did you mean 'radius'?"),
        ("note:", "nite:", "FILE:8: unknown key 'steps.second.nite'. Did you mean 'note'?"),
        ("note:", "zzz:", "FILE:8: unknown key 'steps.second.zzz'. Known keys: note, size"),
        ("size: 1", "", "FILE:6: 'steps.first' is a group of settings. Its keys: note, size"),
        ("size: 2, ", "", "FILE:8: 'steps.second.size' is missing. Add it"),
        ("  kind: circle\n", "", "FILE:2: 'shape.kind' is missing. Add it"),
        ("radius: 2", "radius: -2", "FILE:4: shape.radius: Input should be greater than 0"),
        ("size: 1", "size: 13", "FILE:6: steps.first: 13 is never a size"),
        ("name: plan", "name: [", "FILE:3: not valid YAML: expected ',' or ']', but got ':'"),
        ("sizes:", "steps:", "FILE:9: key 'steps' appears twice, first in line 5. Remove one of them"),
    ],
)
def test_an_error_names_line_key_and_mend(file: Path, old: str, new: str, message: str) -> None:
    file.write_text(GOOD.replace(old, new, 1))
    assert error_of(file).startswith(message)


def test_a_wrong_tag_lists_the_right_ones(file: Path) -> None:
    file.write_text(GOOD.replace("kind: circle", "kind: cricle"))
    assert error_of(file) == "FILE:3: shape.kind: 'cricle' is not one of 'circle', 'square'"


def test_a_value_that_fits_no_alternative_lists_all(file: Path) -> None:
    message = error_of(file, ["sizes=none"])
    assert message == "--set: sizes: Input should be 'all' or Input should be a valid list"


@pytest.mark.parametrize(
    ("override", "message"),
    [
        ("steps.first.szie=3", "--set: unknown key 'steps.first.szie'. Did you mean 'size'?"),
        ("shape.radius=big", "--set: shape.radius: Input should be a valid number"),
        ("steps", "--set: 'steps' is not of the form key.subkey=value"),
        ("=3", "--set: '=3' is not of the form key.subkey=value"),
        ("name.first=3", "--set: 'name' in 'name.first' is not a group of settings"),
        ("sizes=[3, x]", "--set: sizes.1: Input should be a valid integer"),
        ("shape.kind=oval", "--set: shape.kind: 'oval' is not one of 'circle', 'square'"),
        ("shape=circle", "--set: 'shape' is a group of settings. Its keys: kind, radius, side"),
        ("sizes=[3", "--set: the value of 'sizes' is not valid YAML"),
    ],
)
def test_an_error_of_an_override_names_the_override(file: Path, override: str, message: str) -> None:
    assert error_of(file, [override]).startswith(message)


def test_an_error_of_the_file_is_not_blamed_on_an_override(file: Path) -> None:
    file.write_text(GOOD.replace("radius: 2", "radius: -2"))
    assert error_of(file, ["steps.first.size=4", "shape.kind=circle"]).startswith("FILE:4: shape.radius")


@given(size=st.integers(), note=st.from_regex(r"[a-z]{1,8} [a-z]{1,8}", fullmatch=True))
def test_overrides_win_over_the_file(tmp_path_factory: pytest.TempPathFactory, size: int, note: str) -> None:
    path = tmp_path_factory.getbasetemp() / "plan.yaml"
    path.write_text(GOOD)
    size = 14 if size == 13 else size
    overrides = [f"steps.first.size={size}", f"steps.first.note={note}", "shape={kind: square, side: 1e-3}"]
    plan = load_yaml_model(Plan, str(path), overrides)
    assert plan.steps["first"] == Step(size=size, note=note)
    assert plan.shape == Square(kind="square", side=0.001)


def test_another_kind_leaves_the_settings_of_the_one_before(file: Path) -> None:
    assert load_yaml_model(Plan, str(file), ["shape.kind=square", "shape.side=3"]).shape == Square(
        kind="square", side=3
    )
    both = ["shape.kind=square", "shape.side=3", "shape.radius=2"]
    assert error_of(file, both) == "--set: unknown key 'shape.radius'. Known keys: kind, side"


class Old(Strict):
    plans: dict[str, Plan]
    limits: Step | None = None
    name: str = ""


@pytest.mark.parametrize(
    ("key", "place"),
    [
        ("note", "'plans.<name>.steps.<name>.note' or 'limits.note'"),
        ("limits.sizes", "'plans.<name>.sizes'"),
        ("plans.a.size", "'plans.<name>.steps.<name>.size'"),
        ("limits.radius", "'plans.<name>.shape.radius'"),
        ("limits.name", "'name'"),
    ],
)
def test_a_key_that_has_moved_is_found(file: Path, key: str, place: str) -> None:
    file.write_text("plans: {}")
    with pytest.raises(UserError, match=f"unknown key '{key}'. Did you mean {place}"):
        load_yaml_model(Old, str(file), [f"{key}=1"])


@pytest.mark.parametrize("text", ["off", "No", "true", "4:1", "40%", "0,4", ".inf", "0x10"])
def test_only_a_number_is_read_as_one(file: Path, text: str) -> None:
    message = "shape.radius: Input should be a valid number"
    assert error_of(file, [f"shape.radius={text}"]).startswith(f"--set: {message}")
    file.write_text(GOOD.replace("radius: 2", f"radius: {text}"))
    assert error_of(file).startswith(f"FILE:4: {message}")


@pytest.mark.parametrize(("text", "number"), [("010", 10), ("+3", 3), ("1_000", 1000), ("2e3", 2000)])
def test_a_number_means_what_people_read(file: Path, text: str, number: int) -> None:
    file.write_text(GOOD.replace("radius: 2", f"radius: {text}"))
    assert load_yaml_model(Plan, str(file)).shape == Circle(kind="circle", radius=number)


TYPED = ["2024-01-05", "yes", "1e3", "007", "0x10", "1_000", "null", "~", "12:30", "a: b", "#x", "a #x"]
TYPED += [
    "2024-13-45",
    "*",
    "*.jpg",
    "[draft",
    "{a",
    "- x",
    "two words",
    "&a",
    "!a",
    "@a",
    "%a",
    "-",
    "?",
    "=",
    "1.0",
    "[a, b]",
]


@pytest.mark.parametrize("text", TYPED)
def test_where_text_is_wanted_it_is_what_was_typed(file: Path, text: str) -> None:
    plan = load_yaml_model(Plan, str(file), [f"name={text}", f"steps.first.note={text}"])
    assert (plan.name, plan.steps["first"].note) == (text, text)


@pytest.mark.parametrize("text", ["2024-01-05", "yes", "1e3", "007", "0x10", "1_000", "null", "~", "12:30"])
def test_a_file_needs_no_quotes_for_text_that_looks_like_a_value(file: Path, text: str) -> None:
    file.write_text(GOOD.replace("name: plan", f"name: {text}").replace("first:", f"{text}:"))
    plan = load_yaml_model(Plan, str(file), [f"steps.inline={{size: 1, note: {text}}}"])
    assert (plan.name, plan.steps["inline"].note) == (text, text)
    assert plan.steps[text].size == 1


def test_a_value_that_is_quoted_or_missing_is_none_of_these(file: Path) -> None:
    assert load_yaml_model(Plan, str(file), ["name='a: b'"]).name == "a: b"
    assert error_of(file, ["name="]) == "--set: name: Input should be a valid string"
    file.write_text(GOOD.replace("name: plan", "name:"))
    assert error_of(file) == "FILE:1: name: Input should be a valid string"


def test_an_override_of_a_group_leaves_others_that_share_its_anchor(file: Path) -> None:
    file.write_text(GOOD.replace("first:", "first: &one").replace("{size: 2, note: the last}", "*one"))
    plan = load_yaml_model(Plan, str(file), ["steps.first.size=7"])
    assert (plan.steps["first"].size, plan.steps["second"].size) == (7, 1)


@pytest.mark.parametrize("content", [b"", b"- 1\n", b"just text\n"])
def test_what_is_no_mapping_says_so(file: Path, content: bytes) -> None:
    file.write_bytes(content)
    assert error_of(file) == "FILE: expected a mapping of settings. Write `key: value` lines"


def test_unreadable_files_are_one_line(tmp_path: Path) -> None:
    missing = "FILE: cannot read the file: no such file or directory. Check the path"
    assert error_of(tmp_path / "nope.yaml") == missing
    assert error_of(tmp_path) == "FILE: cannot read the file: is a directory. Check the path"
    path = tmp_path / "latin.yaml"
    path.write_bytes("name: Zoë\n".encode("latin-1"))
    assert error_of(path) == "FILE: byte 8 is not UTF-8. Save the file as UTF-8"


def test_yaml_cannot_make_python_objects(file: Path) -> None:
    file.write_text(GOOD.replace("plan", "!!python/object/apply:os.getcwd []", 1))
    assert error_of(file).startswith("FILE:1: not valid YAML: ")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_recipe_may_come_from_any_editor(tmp_path: Path, encoding: str, end: str) -> None:
    path = tmp_path / "plan.yaml"
    path.write_bytes(GOOD.replace("\n", end).replace("plan", "größer", 1).encode(encoding))
    assert load_yaml_model(Plan, str(path)).name == "größer"


def aliases(levels, form="[{}]"):
    uses = (form.format(", ".join([f"*a{n}"] * 9)) for n in range(levels))
    return "a0: &a0 {x: y}\n" + "".join(f"a{n}: &a{n} {use}\n" for n, use in enumerate(uses, 1))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: b\nuri: {{ data_dir }}\n", r":2: \{\{ data_dir \}\} is a template placeholder"),
        ("a: b\nuri: {{ root }}/images\n", r":2: \{\{ root \}\} is a template placeholder"),
        ("a: b\n{% if gpu %}\n", r":2: \{% if gpu %\} is a template placeholder"),
        ("a: b\n[c]: d\n", ":2: not valid YAML: a group or list as a key"),
        ("a: b\nname: \x1b[32ma\n", r":2: not valid YAML: control character U\+001B"),
        ("a: b\n\n# \0\n", r":3: not valid YAML: control character U\+0000"),
        ("a: b\nc: !!int many\n", ":2: not valid YAML: not a value of the type int"),
        ("a: !!bool maybe\n", ":1: not valid YAML: not a value of the type bool"),
        ("a: !!timestamp now\n", ":1: not valid YAML: not a value of the type timestamp"),
        ("a: b\nname: " + "[" * 5000 + "]" * 5000, ":2: nested deeper than 32 levels"),
        ("a: b\nname:\n" + "- " * 5000, ":3: nested deeper than 32 levels"),
        ("a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(99)), ":33: nested deeper"),
        ("name: &a [*a]\n", r":1: \*a refers to itself"),
        ("a: &a\n  b:\n    <<: *a\n", r":3: \*a refers to itself"),
        (aliases(10), ":6: more than 200,000 values"),
        (aliases(10, "{{<<: [{}]}}"), ":6: more than 200,000 values"),
        (f"a: &a {'x' * 100_000}\nb: [{'*a, ' * 100}]", ":2: more than 8,000,000 characters"),
        ("a: b\n#" + "x" * 8_000_000, ":2: more than 8,000,000 bytes"),
    ],
    ids=lambda value: repr(value[:30]),
)
def test_hostile_yaml_is_refused_with_its_line(file, text, message):
    file.write_text(text)
    assert re.match(f"FILE{message}", error_of(file))


def test_the_limits_hold_for_overrides_and_spare_what_is_within_them(file):
    assert error_of(file, ["name=" + "[" * 5000]).startswith("--set: nested deeper")
    file.write_text(aliases(3) + "b: " + "[" * 31 + "]" * 31)
    assert "unknown key" in error_of(file)
