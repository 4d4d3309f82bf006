"""The Generate page's form keeps typed text, and says when it cannot do what was asked."""

import pytest
from PIL import Image, ImageDraw
from selenium.webdriver import ActionChains
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import sees, wait_on_page
from tests.pipelines.pages.served import serve_pages as serve_pages
from tests.pipelines.pages.test_pages import visit
from tests.unfitted import begin

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return begin(str(tmp_path_factory.mktemp("generate")), "demo").home


@pytest.fixture
def form(home, browser, serve_pages):
    """The browser on the Generate page, whose requests for images are counted in `sent` and never end."""
    browser.get(f"{serve_pages(home)}/draw")
    browser.execute_script("window.sent = 0; window.fetch = () => new Promise(() => window.sent++)")
    return browser


@pytest.mark.parametrize("field", ["model", "versus"])
def test_an_unknown_model_is_named(home, field):
    with visit(home) as visitor:
        assert "There is no model <code><bdi>&lt;b&gt;nope<" in visitor.read("/draw", **{field: "<b>nope"})
        assert "There is no model" not in visitor.read("/draw", **{field: "scenes"})


def test_a_typed_instruction_outlasts_the_choice_of_a_file(form, tmp_path):
    Image.new("RGB", (64, 64)).save(tmp_path / "photo.png")
    prompt = form.find_element("name", "prompt")
    prompt.send_keys("make it blue")
    form.find_element("id", "files").send_keys(str(tmp_path / "photo.png"))
    sees(form, ["Cancel editing"])
    assert prompt.get_property("value") == "make it blue"


def test_the_form_refuses_a_size_of_zero(form):
    size = form.find_element("name", "size")
    for text, is_valid in (("0x0", False), ("64x0", False), ("64x100", True)):
        size.clear()
        size.send_keys(text)
        assert form.execute_script("return arguments[0].checkValidity()", size) == is_valid


def test_a_double_click_asks_for_one_image(form):
    form.execute_script("window.submitted = 0; addEventListener('submit', () => window.submitted++)")
    form.find_element("name", "prompt").send_keys("a red circle")
    # The Cancel button appears after the first click, and would move this one from under the pointer.
    form.execute_script("document.querySelector('#cancel').style.display = 'none'")
    ActionChains(form).double_click(form.find_element("id", "go")).perform()
    wait_on_page(form, lambda: form.execute_script("return sent"), "the request")
    assert form.execute_script("return submitted") == 1


def test_an_image_is_described_in_text(home, browser, serve_pages, tmp_path):
    image = Image.new("RGB", (32, 32))
    ImageDraw.Draw(image).ellipse((8, 8, 24, 24), fill=(230, 30, 30))
    image.save(tmp_path / "circle.png")
    browser.get(f"{serve_pages(home)}/draw?model=builtin")
    browser.find_element("name", "prompt").send_keys("Describe this image.")
    browser.find_element("id", "files").send_keys(str(tmp_path / "circle.png"))
    browser.find_element("id", "answer").click()
    sees(browser, ["Finished."])
    assert "red" in browser.find_element("css selector", "#drawings .text").text
