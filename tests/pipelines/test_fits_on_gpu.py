"""The recipes `folder` and `finetune`, with their fits for a GPU, extract their tokens on the pretend GPU."""

import pytest
from tests.pretend_gpu_machine import pretend_gpu_machine, write_photos_inputs

import nextscale

pytestmark = pytest.mark.integration

SHORT = {
    "folder": {
        "tokenizer.pixel.steps": 2,
        "tokenizer.batch_size": 2,
        "tokenizer.min_psnr": 1,
        "tokenizer.min_codebook_use": 1e-6,
    },
    "finetune": {"replay.share": 0},
}


@pytest.mark.parametrize("name", SHORT)
def test_tokens_are_extracted_on_the_gpu(tmp_path, name):
    write_photos_inputs(tmp_path, 6, 64)
    overrides = {"sources.t2i.uri": str(tmp_path / "photos"), "curation.t2i.captions.fallback": "{folder}"}
    overrides |= SHORT[name] | {"tokens.min_psnr": 0, "tokens.batch_size": 4}
    with pretend_gpu_machine() as jobs:
        project = nextscale.Project(name, tmp_path / "home", overrides, fit=32 if name == "folder" else None)
        project.build("tokens/t2i").require_whole()
    assert jobs["tokens/t2i"].operators
