"""The check before a run builds a captioner's processor, which may need packages that its model does not."""

import json
import os
import re
import subprocess
import sys
from importlib.resources import files

import pytest
from tests.published import DINOV2, SMOLLM, SMOLVLM
from tokenizers import Tokenizer, models
from transformers import PreTrainedTokenizerFast, SmolVLMConfig

from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.transformers_model import require_supported

RECIPES = "".join(one.read_text() for one in files("nextscale.pipelines").joinpath("recipes").glob("*.yaml"))
NAMES = sorted(set(re.findall(r"(?:model|pretrained): ([\w-]+/[\w.-]*\w)", RECIPES)))

LOAD_PROCESSORS = """
import sys
from transformers import AutoProcessor
from nextscale.jobs.common.vlm.transformers_model import require_supported
from nextscale.model.hub import UnavailableError, local_folder

for name in sys.argv[1:]:
    try:
        folder = local_folder(name, weights=False)
    except UnavailableError:
        continue
    if "SmolVLM" in name:
        require_supported(name)
    elif any(folder.glob("*processor_config.json")) or (folder / "tokenizer_config.json").exists():
        AutoProcessor.from_pretrained(folder)
    print(name)
"""


@pytest.fixture
def smolvlm2(tmp_path):
    words = ["<unk>", "</s>", "<image>", "<fake_token_around_image>", "<end_of_utterance>", "<global-img>"]
    plain = Tokenizer(models.WordLevel({word: number for number, word in enumerate(words)}, "<unk>"))
    PreTrainedTokenizerFast(tokenizer_object=plain, unk_token="<unk>", eos_token="</s>").save_pretrained(
        tmp_path
    )
    SmolVLMConfig().save_pretrained(tmp_path)
    settings = {"processor_class": "SmolVLMProcessor", "image_processor_type": "SmolVLMImageProcessor"}
    (tmp_path / "preprocessor_config.json").write_text(json.dumps(settings))
    return str(tmp_path)


def test_the_processor_of_smolvlm2_loads_and_a_missing_package_is_named(smolvlm2, monkeypatch):
    require_supported(smolvlm2)
    monkeypatch.setattr("transformers.models.smolvlm.processing_smolvlm.num2words", None)
    with pytest.raises(UserError, match=r"vlm\.model: .*processor cannot be loaded.*num2words"):
        require_supported(smolvlm2)


def test_the_processor_of_every_model_in_a_shipped_recipe_loads_if_it_downloads(published):
    assert "HuggingFaceTB/SmolVLM2-2.2B-Instruct" in NAMES
    online = os.environ | {"HF_HUB_OFFLINE": os.environ["NEXTSCALE_TESTS_OFFLINE"]}
    loaded = subprocess.check_output([sys.executable, "-c", LOAD_PROCESSORS, *NAMES], env=online, text=True)
    assert {published(SMOLVLM), published(SMOLLM), published(DINOV2)} <= set(loaded.split())
