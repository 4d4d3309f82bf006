"""The warning about a validation split without captions or classes."""

from types import SimpleNamespace

import pyarrow as pa
import pytest

from nextscale.assets.checks import UNIQUE_SOURCES, Context, Published, bind_own_checks
from nextscale.assets.checks.held_out_captions import HELD_OUT_CAPTIONS
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import SPLIT
from nextscale.jobs.curate.pictures.settings import Captions


@pytest.mark.parametrize(
    ("fallback", "training", "validation", "passes"),
    [
        ("{folder} photo", "sks heron photo", "sks photo", False),
        (None, "sks a grey heron", None, False),
        ("{folder} photo", "sks heron photo", "sks eagle photo", True),
        ("{folder} photo", "sks photo", "sks photo", True),
    ],
)
def test_only_a_difference_between_the_splits_warns(tmp_path, fallback, training, validation, passes):
    texts = {"train": training, "validation": validation}
    rows = [
        {"source": name, SPLIT: name, "text": text, "reason": None if text else "no_caption"}
        for name, text in texts.items()
    ]
    entry = Output(str(tmp_path)).publish_table(CATALOGUE, pa.Table.from_pylist(rows))
    manifest = Manifest(
        asset="t2i/captioned", partition="d", fingerprint="f", files=(entry,), counts=Counts()
    )
    settings = SimpleNamespace(captions=Captions(fallback=fallback, template="sks {caption}"))
    assert HELD_OUT_CAPTIONS.run(Published(str(tmp_path), manifest, {}, settings)).passed == passes
    # A worker cannot find the other drops, so it leaves this check to the command's process.
    context = Context(None, SimpleNamespace(checks=[HELD_OUT_CAPTIONS, UNIQUE_SOURCES]), lambda: iter(()))
    verdicts = bind_own_checks(Published(str(tmp_path), manifest, {}, settings, context=context))()
    assert list(verdicts) == [UNIQUE_SOURCES.name]
