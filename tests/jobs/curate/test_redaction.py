"""Redaction: planted addresses and numbers go, other numbers stay, and every family's documents get it."""

from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.document import REDACTED, Document, TextSegment
from nextscale.jobs.curate.redaction.apply import count_personal, redact, redact_documents
from nextscale.jobs.curate.redaction.settings import PHONE_CORRECTION, REGIONS, Redaction
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

EMAILS = [
    "jane.doe+art@mail.example.co.uk",
    "O'BRIEN@EXAMPLE.COM",
    "jörg@müller.example",
    "иван@пример.рф",
    "jane [at] example [dot] org",
    "jane(at)example.org",
    "jane @ example.com",
    "jane＠example.com",
    "jane&#64;example.com",
    "jane&#x40;example.com",
    "jane&commat;example.com",
    "jane%40example.com",
    "jane%40work@example.com",
    r"jane\@example.com",
    "jane\N{ZERO WIDTH SPACE}@exam\N{SOFT HYPHEN}ple.\N{ZERO WIDTH SPACE}com",
    f"{'j' * 100}@example.com",
]
PHONES = [
    "+1 202 555 0143",
    "+1-555-123-4567",
    "+12025550143",
    "+44 (0)20 7946 0958",
    "(+49) 30 23125 123",
    "0049 30 23125123",
    "+81 3-1234-5678",
    "＋８６ １３８ ００１３ ８０００",
    "(555) 123-4567",
    "555.123.4567",
    "1-800-555-0199",
    "202\N{NON-BREAKING HYPHEN}555\N{NON-BREAKING HYPHEN}0143",
    "202 555 0143",
    "020 7946 0958",
    "030 23125123",
    "01 99 00 12 34",
]
OTHERS = [
    "git clone git@github.com:owner/repo.git, git+ssh://git@example.org/a, scp me@host.org:/tmp/a .",
    "@app.route('/')\n+@pytest.mark.slow\n-@app.get\nq@k.transpose(1, 2), user@2x.png, clip@hd.mp4",
    "logo@2x.png, react@18.2.0, @jane, 5 @ 3.50, meet me @ home.Later",
    "2024-11-30 09:17, 05.11.2020, 1914-1918, 12/25/2019",
    "LinkedAccountId: 215805592, order 10023456, build 2024 1130 0917, 2147483647",
    "ISBN 978-3-16-148410-0, ISBN:\n 0-8247-7487-6, ISBN 0-306-40615-2, doi 10.1000/182",
    "192.168.100.200, version 10.0.19041.1234, 1920x1080, IMG_20200511_123456.jpg",
    "$1,234,567.89, 12 345 678 km, 3.14159265358, +49.1234567, x+12025550143",
    "1 1 2 3 5 8 13 21 34 55 89 144 233 377 610 987 1597 2584 4181 6765 10946",
    "logo%402x.png, \U0001ccf1\U0001ccf1 " + "\U0001ccf2" * 8,  # digits since Unicode 16
    "a phone 2007-2012, call on 2024-11-30",
    "a cell phone 1920 1080 wallpaper",
    "Mobile: 1080 1920, phone-750-1334-wallpaper, iPhone on a phone 15 1179 2556, 手机 1080 2400 壁纸",
    "WhatsApp 1080 1350 status, phone 1233 2151 wallpaper, video call 1600 1000, mobile (1440 3168)",
    "a phone at 1100 2300 px, phone 64 128 256 GB, cell 18650 3000 mAh, phone 1220 2712p",
    "Nokia phone 3310 2017, case for phone 12 13 14 15, mobile 12 000 000 users, phone 146.7 71.5 7.6",
    "woman with a mobile phone 123456789 Stock Photo, WhatsApp 20240131 093000",
    "phone 1920 1080 60 fps, cell phone 2560 1440 4k, mobile 1200 628, telephone 1876 1900, phone 12 05 2021",
    "icons 256 512 1024, video 480 720 1080, shelf 610 450 2100 mm, 305 457 2438mm",
]


@pytest.mark.parametrize(
    ("value", "mark"), [*((one, "[email]") for one in EMAILS), *((one, "[phone]") for one in PHONES)]
)
def test_planted_values_go_and_the_rest_stays(value, mark):
    for frame in ("{}", "By {}, in 2019.", "'{}'", "<{}>", "请联系{}谢谢", "{}\n{}", "{} or {}."):
        text = frame.replace("{}", value)
        assert redact(text, Redaction()) == frame.replace("{}", mark)
        assert count_personal([text], REGIONS) == [frame.count("{}")]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Tel.: 2025550143", "Tel.: [phone]"),
        ("Cell: 2025550143", "Cell: [phone]"),
        ("/leave?who=jane%40example.com&x=1", "/leave?who=[email]&x=1"),
        ("Call me at 555-0100!", "Call me at [phone]!"),
        ("电话：13800138000", "电话：[phone]"),
        ("phone 555 0100, phone 6123 4567, fax 555 1234", "phone [phone], phone [phone], fax [phone]"),
        ("mobile 98765 43210 or phone 5551234567", "mobile [phone] or phone [phone]"),
        ("Tel 2400 3000, phone: 555 2017, call 800 1000", "Tel [phone], phone: [phone], call [phone]"),
        ("phone 800-600-1200, phone 020 1080 1920", "phone [phone], phone [phone]"),
        ("phone 555 1234 5 km away, 212-555-1234 GB", "phone [phone] 5 km away, [phone] GB"),
        ("phone 1920 1080 wallpaper, phone 212 736 5000", "phone 1920 1080 wallpaper, phone [phone]"),
        ("call 800 900 1200, phone 212 736 5000x12", "call [phone], phone [phone]x12"),
        ("tel:+12025550143", "tel:[phone]"),
        ("+44 20 7946 0958 24 hours", "[phone] 24 hours"),
        ("202-555-0143 202-555-0144/202-555-0145", "[phone] [phone]/[phone]"),
        ("+12025550143 +12025550144", "[phone] [phone]"),
        ("a@example.com,b@example.com;2025550143@sms.example.com", "[email],[email];[email]"),
    ],
)
def test_context(text, expected):
    assert redact(text, Redaction()) == expected


@pytest.mark.parametrize("text", OTHERS)
def test_other_numbers_and_signs_stay(text):
    assert redact(text, Redaction()) == text


def test_settings():
    text = "a@example.com, 98765 43210, 098765 43210"
    assert redact(text, None) == text
    assert redact(text, Redaction(email=None, regions=["in"], phone="#")) == "a@example.com, #, #"
    assert redact(text, Redaction(phone=None, regions=["IN"])) == "[email], 98765 43210, 098765 43210"
    with pytest.raises(ValidationError, match="'UK' is not a country code"):
        Redaction(regions=["UK"])


@settings(max_examples=50, derandomize=True, deadline=None)
@given(st.text("a1 .@+-()[]\n", max_size=60), st.text("a1 .@+-()[]\n", max_size=60))
def test_no_surroundings_hide_a_line_of_contacts(before, after):
    found = redact(f"{before}\njane@example.com, +44 20 7946 0958\n{after}", Redaction())
    assert "\n[email], [phone]\n" in found


def test_only_the_outputs_that_look_for_phone_numbers_are_outdated_by_the_rules_for_sizes():
    def corrected(*settings):
        assets = job_assets(read_recipe(str(SHIPPED / "folder.yaml"), ["sources.t2i.uri=.", *settings]))
        return {one.key for one in assets if PHONE_CORRECTION in one.corrections.values()}

    assert "t2i/captioned" in (keys := corrected("curation.redact={}"))
    assert "t2i/scored" not in keys
    assert corrected() == corrected("curation.redact={phone: null}") == set()
    assert len(corrected('curation.t2i.scores.private={target: "builtin:personal"}')) == 1


def test_a_url_loses_its_login_and_keeps_its_host():
    text = "Ask jane@example.org, or see https://jane:hunter2@example.org/2.jpg"
    assert redact(text, Redaction()) == "Ask [email], or see https://example.org/2.jpg"


def test_a_document_keeps_its_id_and_supervision():
    turns = (TextSegment(text="Mail a@example.com", loss=False), TextSegment(text="Or (555) 123-4567"))
    ((document, _),) = redact_documents(
        [(Document(sample_id=7, family="text", segments=turns), {})], Redaction()
    )
    assert document.sample_id == 7
    assert [(one.text, one.loss) for one in document.segments] == [
        ("Mail [email]", False),
        ("Or [phone]", True),
    ]


@pytest.mark.parametrize("is_on", [True, pytest.param(False, marks=pytest.mark.integration)])
def test_every_stage_that_publishes_documents_redacts_or_reads_only_redacted_ones(is_on):
    recipe = read_recipe(str(SHIPPED / "paper-7b.yaml"), [f"curation.redact={'{}' if is_on else 'null'}"])
    assets, clean = job_assets(recipe), set()
    for asset in (one for one in assets if one.group.startswith("curation")):
        if getattr(asset.settings(recipe, None), "redact", None) or clean >= set(asset.inputs):
            clean.add(asset.key)
    published = {asset.key for asset in assets if asset.tokens}
    assert published - clean == (set() if is_on else published)


@pytest.mark.parametrize(
    "text",
    [
        "y = x@self.weight + b; out = attn@v.data; scores = q@k.mT; y = A@B.to(device)",
        "head(cells@meta.data)",
        "cov = X.T@X.conj()",
        "Multiply them as a@b.weight here.",
        "systemctl enable getty@tty1.service wg-quick@wg0.service backup@home.timer",
        "ssh -T git@github.com",
        "Log in with `ssh -p 22 -i ~/.ssh/id deploy@build.kite-shop.de`, or ssh pi@raspberrypi.local",
        "ssh-copy-id admin@kite-shop.de && rsync -av ./a admin@kite-shop.de:backup/a",
        "root@web.kite-shop.de:~# ls",
        "Ciphers chacha20-poly1305@openssh.com",
        "import 'https://cdn.kite-shop.de/lib@1.2.min.js'",
        "create_engine('postgresql://user:password@db.kite-shop.de/app')",
        "assert is_valid('someone@example.com')",
    ],
)
def test_code_and_commands_stay(text):
    assert redact(text, Redaction()) == text


@pytest.mark.parametrize(
    "frame",
    [
        "For ssh access, write to {}.",
        'ssh-keygen -C "{}"',
        "git config user.email {}",
        "email = {}",
        "send(to='{}')",
        "Jane Roe <{}>",
        "Prints: {}",
    ],
)
@pytest.mark.parametrize(
    "address", ["jane@kite-shop.de", "j@roe.photography", "git@roe.org", "jane@gmail.con", "j@roe.orgThanks"]
)
def test_an_address_goes_from_code_too(frame, address):
    assert redact(frame.format(address), Redaction()) == frame.format("[email]")


def test_only_an_output_in_which_something_was_redacted_is_wrong_by_the_rules_for_code():
    recipe = read_recipe(
        str(SHIPPED / "folder.yaml"), ["sources.t2i.uri=.", "sources.text={kind: jsonl, uri: .}"]
    )
    (mixed,) = (one for one in job_assets(recipe) if one.key == "text/mixed")
    assert "3" in mixed.earlier_versions
    assert not mixed.list_faults("3", SimpleNamespace(metadata={}))
    assert mixed.list_faults("3", SimpleNamespace(metadata={REDACTED: 1}))
