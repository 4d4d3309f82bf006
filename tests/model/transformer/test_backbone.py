"""Starting from a published language model: text keeps its logits, images start at the text's sizes.

The models here are transformers' own, small and random, as transformers saves them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import transformers
from documents import CODES, SMALL, TEXTS, image
from safetensors.torch import load_file, save_file
from torch import Tensor
from transformers import (
    Qwen2_5_VLConfig,
    Qwen2_5_VLForConditionalGeneration,
    Qwen2Config,
    Qwen2ForCausalLM,
)

from nextscale.model.exports.folders import find_weights
from nextscale.model.flops import level_schedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.loading.backbone import backbone_config, check_backbone, load_backbone
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import TextPart, pack

SIZES = {
    "vocab_size": TEXTS,
    "hidden_size": 48,
    "intermediate_size": 64,
    "num_hidden_layers": 2,
    "num_attention_heads": 6,
    "num_key_value_heads": 2,
    "rms_norm_eps": 1e-5,
    "bos_token_id": 0,
    "eos_token_id": 0,
}
ROPE = {"rope_type": "default", "rope_theta": 50_000.0}
SCALING = {
    "rope_type": "llama3",
    "factor": 8.0,
    "low_freq_factor": 1.0,
    "high_freq_factor": 4.0,
    "original_max_position_embeddings": 200,
}
CODEBOOK = torch.nn.functional.normalize(torch.randn(CODES, 6, generator=torch.Generator().manual_seed(0)))


def qwen(tie: bool = False, **changes: Any) -> Any:
    config = {**SIZES, "rope_parameters": ROPE, "tie_word_embeddings": tie, **changes}
    return randomised(Qwen2ForCausalLM(Qwen2Config(**config)))


def qwen_vl(tie: bool = False) -> Any:
    vision = {"depth": 1, "hidden_size": 16, "intermediate_size": 16, "num_heads": 2, "out_hidden_size": 48}
    text = {**SIZES, "rope_parameters": {**ROPE, "mrope_section": [1, 1, 2]}}
    config = Qwen2_5_VLConfig(
        text_config=text,
        vision_config={**vision, "fullatt_block_indexes": [0]},
        tie_word_embeddings=tie,
        image_token_id=TEXTS - 1,
        video_token_id=TEXTS - 2,
        vision_start_token_id=TEXTS - 3,
    )
    return randomised(Qwen2_5_VLForConditionalGeneration(config))


def llama(tie: bool = False, **changes: Any) -> Any:
    config = {**SIZES, "rope_parameters": ROPE, "tie_word_embeddings": tie, **changes}
    return randomised(transformers.LlamaForCausalLM(transformers.LlamaConfig(**config)))


def llama_3_1(tie: bool = False) -> Any:
    """Of its four waves, one is short, one between, and two are long."""
    return llama(tie, rope_parameters={**ROPE, **SCALING})


def llama_with_biases(tie: bool = False) -> Any:
    return llama(tie, attention_bias=True, head_dim=4)


def qwen3(tie: bool = False) -> Any:
    config = {**SIZES, "rope_parameters": ROPE, "tie_word_embeddings": tie, "head_dim": 12}
    return randomised(transformers.Qwen3ForCausalLM(transformers.Qwen3Config(**config | {"hidden_size": 40})))


def qwen3_vl(tie: bool = False) -> Any:
    vision = {"depth": 1, "hidden_size": 16, "intermediate_size": 16, "num_heads": 2, "out_hidden_size": 48}
    rope = {**ROPE, "mrope_section": [2, 2, 2], "mrope_interleaved": True}
    config = transformers.Qwen3VLConfig(
        text_config={**SIZES, "rope_parameters": rope, "head_dim": 12},
        vision_config={**vision, "deepstack_visual_indexes": [0], "num_position_embeddings": 4},
        tie_word_embeddings=tie,
    )
    return randomised(transformers.Qwen3VLForConditionalGeneration(config))


def smolvlm(tie: bool = False, kind: str = "SmolVLM") -> Any:
    vision = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    config = getattr(transformers, f"{kind}Config")(
        text_config={**SIZES, "model_type": "llama", "rope_parameters": ROPE},
        vision_config={**vision, "image_size": 8, "patch_size": 4},
        tie_word_embeddings=tie,
        pad_token_id=0,
    )
    return randomised(getattr(transformers, f"{kind}ForConditionalGeneration")(config))


def idefics3(tie: bool = False) -> Any:
    return smolvlm(tie, "Idefics3")


def randomised(model: Any) -> Any:
    """Weights large enough that mistakes show; embeddings as small as Qwen's."""
    torch.manual_seed(1)
    with torch.no_grad():
        for name, parameter in model.named_parameters():
            if "visual" not in name:
                parameter.normal_(std=0.05 if "embed_tokens" in name else 0.3)
    return model.eval()


def config_of(folder: Path | str) -> TransformerConfig:
    return backbone_config(folder, text_vocabulary=TEXTS, codebook_size=CODES, codebook_width=6, end_id=0)


def load(folder: Path | str) -> NextScaleTransformer:
    torch.manual_seed(0)
    return load_backbone(folder, config_of(folder), CODEBOOK).eval()


@torch.no_grad()
def differences(ours: NextScaleTransformer, theirs: Any) -> list[float]:
    """Largest difference of logits, for a few texts in one pack against each of them alone."""
    texts = [np.random.default_rng(n).integers(0, TEXTS - 3, 5 + 12 * n) for n in range(3)]
    logits = ours.logits(ours.hidden(pack([[TextPart(ids)] for ids in texts], ours.config)))[:, :TEXTS]
    found = logits.split([len(ids) for ids in texts])
    expected = [theirs(torch.as_tensor(ids)[None]).logits[0] for ids in texts]
    return [float((a - b).abs().max()) for a, b in zip(found, expected, strict=True)]


def edit_weights(folder: Path, edit: Callable[[dict[str, Tensor]], object]) -> None:
    weights = load_file(folder / "model.safetensors")
    edit(weights)
    save_file(weights, folder / "model.safetensors", metadata={"format": "pt"})


def edit_config(folder: Path, **changes: Any) -> None:
    path = folder / "config.json"
    path.write_text(json.dumps({**json.loads(path.read_text()), **changes}))


def renamed(weights: Mapping[str, Tensor], old: str, new: str) -> dict[str, Tensor]:
    return {name.replace(old, new, 1) if name.startswith(old) else name: w for name, w in weights.items()}


@pytest.mark.parametrize("tie", [False, True])
@pytest.mark.parametrize(
    "make", [qwen, qwen_vl, qwen3, qwen3_vl, llama, llama_3_1, llama_with_biases, smolvlm, idefics3]
)
def test_text_logits_equal_those_of_transformers(
    tmp_path: Path, make: Callable[[bool], Any], tie: bool
) -> None:
    theirs = make(tie)
    theirs.save_pretrained(tmp_path)
    ours = load(tmp_path)
    assert ours.config.tie_embeddings is tie
    assert (ours.lm_head.weight is ours.model.embed_tokens.weight) is tie
    assert max(differences(ours, theirs)) < 1e-5
    ours.save_pretrained(tmp_path / "ours")
    again = NextScaleTransformer.from_pretrained(tmp_path / "ours")
    assert again.config == ours.config
    assert max(differences(again, theirs)) < 1e-5


@pytest.mark.parametrize("make", [qwen3, llama_3_1])
def test_experts_and_an_adapter_change_no_logit(tmp_path: Path, make: Callable[[], Any]) -> None:
    theirs = make()
    theirs.save_pretrained(tmp_path)
    ours = load(tmp_path).with_experts(4, 2, seed=0).with_adapter(scales=1, rank=2, seed=0)
    assert max(differences(ours, theirs)) < 1e-5


def test_llama_3_1_as_it_was_published(tmp_path: Path) -> None:
    """Scaling and theta side by side. The frequencies are stored, as by early conversions."""
    theirs = llama_3_1()
    theirs.save_pretrained(tmp_path)
    edit_weights(
        tmp_path, lambda w: w.update({"model.layers.0.self_attn.rotary_emb.inv_freq": torch.ones(4)})
    )
    old = {"model_type": "llama", **SIZES, "rope_theta": 50_000.0, "torch_dtype": "float32"}
    for scaling, is_equal in ((SCALING, True), (None, False), (SCALING | {"high_freq_factor": 3.0}, False)):
        (tmp_path / "config.json").write_text(json.dumps(old | {"rope_scaling": scaling}))
        assert (max(differences(load(tmp_path), theirs)) < 1e-5) is is_equal


def test_a_qwen2_5_is_stored_as_by_earlier_releases(tmp_path: Path) -> None:
    qwen(max_position_embeddings=4096).save_pretrained(tmp_path)
    replace(config_of(tmp_path), width_scaled=False).save(tmp_path / "ours")
    written = json.loads((tmp_path / "ours" / "config.json").read_text())
    assert written.keys() == json.loads(find_weights("builtin/transformer/config.json").read_text()).keys()
    assert written["max_positions"] == 4096


def test_a_short_context_does_not_limit_images(tmp_path: Path) -> None:
    llama(max_position_embeddings=2048).save_pretrained(tmp_path)
    assert Request(seed=0, schedule=level_schedule(1024)).capacity(config_of(tmp_path)) > 2048


@torch.no_grad()
def test_the_comparison_notices_another_theta_and_one_weight(tmp_path: Path) -> None:
    theirs = qwen()
    theirs.save_pretrained(tmp_path)
    turned = load_backbone(tmp_path, replace(config_of(tmp_path), rope_theta=10_000.0), CODEBOOK).eval()
    assert max(differences(turned, theirs)) > 1e-3
    ours = load(tmp_path)
    ours.model.layers[1].mlp.up_proj.weight[3, 5] += 0.5
    assert max(differences(ours, theirs)) > 1e-3


@pytest.mark.parametrize("make", [qwen, qwen3_vl, llama_3_1])
def test_shards_and_half_precision(tmp_path: Path, make: Callable[[], Any]) -> None:
    half = make().bfloat16()
    half.save_pretrained(tmp_path, max_shard_size="20KB")
    theirs = type(half).from_pretrained(tmp_path, dtype=torch.float32).eval()
    assert len(list(tmp_path.glob("model-*.safetensors"))) > 2
    ours = load(tmp_path)
    assert {p.dtype for p in ours.parameters()} == {torch.float32}
    assert max(differences(ours, theirs)) < 1e-5


@pytest.mark.parametrize("text", ["model.", "model.language_model.", "language_model.model."])
def test_every_naming_of_the_vl_checkpoint(tmp_path: Path, text: str) -> None:
    """A flat configuration and theta beside it, as the published files have."""
    theirs = qwen_vl()
    theirs.save_pretrained(tmp_path)
    weights = renamed(load_file(tmp_path / "model.safetensors"), "model.", text)
    if text != "model.":
        weights = renamed(weights, "visual.", "model.visual." if text[0] == "m" else "visual.")
        weights = renamed(weights, "lm_head.", "lm_head." if text[0] == "m" else "language_model.lm_head.")
    save_file(weights, tmp_path / "model.safetensors")
    rope = {"type": "mrope", "mrope_section": [1, 1, 2]}
    flat = {"model_type": "qwen2_5_vl", **SIZES, "rope_theta": 50_000.0, "rope_scaling": rope}
    (tmp_path / "config.json").write_text(json.dumps(flat))
    assert max(differences(load(tmp_path), theirs)) < 1e-5


def test_theta_beside_the_other_sizes(tmp_path: Path) -> None:
    qwen().save_pretrained(tmp_path)
    config = json.loads((tmp_path / "config.json").read_text())
    del config["rope_parameters"]
    (tmp_path / "config.json").write_text(json.dumps({**config, "rope_theta": 123.0}))
    assert config_of(tmp_path).rope_theta == 123.0


def test_a_padded_vocabulary_keeps_its_rows(tmp_path: Path) -> None:
    qwen(vocab_size=TEXTS + 24).save_pretrained(tmp_path)
    assert config_of(tmp_path).text_vocabulary == load(tmp_path).lm_head.out_features == TEXTS + 24
    with pytest.raises(ValueError, match="has 64 text rows, fewer than the tokenizer's 65 ids"):
        backbone_config(tmp_path, text_vocabulary=65, codebook_size=CODES, codebook_width=6, end_id=0)


@pytest.mark.parametrize("tie", [False, True])
@torch.no_grad()
def test_images_start_at_the_sizes_of_text(tmp_path: Path, tie: bool) -> None:
    qwen(tie).save_pretrained(tmp_path)
    ours = load(tmp_path)
    text_rows, code_rows = ours.lm_head.weight, ours.visual_head.weight[:CODES]
    assert float(code_rows.norm(dim=1).mean()) == pytest.approx(float(text_rows.norm(dim=1).mean()), rel=0.15)
    mean = text_rows.mean(0)
    spread = (text_rows - mean).norm(dim=1).square().mean().sqrt()
    assert torch.allclose((code_rows - mean).norm(dim=1), spread, rtol=1e-4)

    size = ours.model.embed_tokens.weight.square().mean().sqrt()
    inputs = ours.visual(pack([[image(SMALL)]], ours.config).images)
    assert (inputs.square().mean(1).sqrt() / size).tolist() == pytest.approx([1.0] * len(inputs), rel=0.8)
    assert torch.equal(ours.visual.codebook.weight, CODEBOOK)
    assert not ours.visual.scale_count.weight.any()


@torch.no_grad()
def test_sizes_follow_the_checkpoint(tmp_path: Path) -> None:
    """Tenfold text rows, tenfold new rows: no constant is left over."""
    for name, factor in (("once", 1.0), ("tenfold", 10.0)):
        model = qwen()
        model.lm_head.weight.mul_(factor)
        model.model.embed_tokens.weight.mul_(factor)
        model.save_pretrained(tmp_path / name)
    once, tenfold = (load(tmp_path / name) for name in ("once", "tenfold"))
    assert torch.allclose(tenfold.visual_head.weight, 10 * once.visual_head.weight, rtol=1e-3, atol=1e-5)
    a, b = (model.visual(pack([[image(SMALL)]], model.config).images) for model in (once, tenfold))
    assert torch.allclose(b, 10 * a, rtol=1e-3, atol=1e-5)


def test_the_start_depends_on_the_seed_alone_and_is_finite(tmp_path: Path) -> None:
    qwen().save_pretrained(tmp_path)
    a, b = load(tmp_path).state_dict(), load(tmp_path).state_dict()
    assert all(torch.equal(a[name], b[name]) and a[name].isfinite().all() for name in a)


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (
            lambda w: w.pop("model.norm.weight"),
            r"1 tensors .* model\.norm\.weight: absent in the file, \[48\]",
        ),
        (lambda w: w.pop("lm_head.weight"), r"1 tensors .* lm_head\.weight: absent in the file"),
        (lambda w: w.update(extra=torch.ones(2)), r"1 tensors .* extra: \[2\] in the file, absent"),
        (
            lambda w: w.update({"model.norm.weight": torch.ones(47)}),
            r"1 tensors .* model\.norm\.weight: \[47\] in the file, \[48\] in the model",
        ),
        (
            lambda w: w.update({"model.language_model.norm.weight": torch.ones(48)}),
            r"model\.norm\.weight appears twice",
        ),
        (
            lambda w: [w.pop(n) for n in list(w) if "layers.1" in n],
            r"12 tensors do not fit the model, such as model\.layers\.1\.input_layernorm",
        ),
    ],
    ids=["missing", "no head", "unexpected", "shape", "twice", "partial"],
)
def test_weights_that_do_not_fit_are_named(
    tmp_path: Path, edit: Callable[[dict[str, Tensor]], object], message: str
) -> None:
    qwen().save_pretrained(tmp_path)
    edit_weights(tmp_path, edit)
    with pytest.raises(ValueError, match=message):
        check_backbone(tmp_path, config_of(tmp_path), "name")
    with pytest.raises(ValueError, match=message):
        load(tmp_path)


def test_a_tied_checkpoint_may_store_both_rows_if_they_are_equal(tmp_path: Path) -> None:
    theirs = qwen(tie=True)
    theirs.save_pretrained(tmp_path)
    rows = theirs.lm_head.weight.detach()
    edit_weights(tmp_path, lambda w: w.update({"lm_head.weight": rows.clone()}))
    assert max(differences(load(tmp_path), theirs)) < 1e-5
    edit_weights(tmp_path, lambda w: w.update({"lm_head.weight": rows + 1}))
    with pytest.raises(ValueError, match="ties its embeddings, but its lm_head"):
        load(tmp_path)
    edit_weights(tmp_path, lambda w: w.update({"lm_head.weight": w.pop("model.embed_tokens.weight")}))
    assert max(differences(load(tmp_path), theirs)) < 1e-5


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"hidden_act": "gelu"}, "hidden_act is 'gelu', but only 'silu'"),
        (
            {"use_sliding_window": True, "sliding_window": 4, "max_window_layers": 1, "layer_types": None},
            "a layer is 'sliding_attention', but only 'full_attention'",
        ),
        ({"rope_parameters": {**ROPE, "rope_type": "linear", "factor": 2.0}}, "rope_type is 'linear'"),
        ({"rope_parameters": {**ROPE, "partial_rotary_factor": 0.5}}, "partial_rotary_factor is 0.5"),
        ({"rope_scaling": {"type": "yarn", "factor": 4.0}}, "rope_type is 'yarn', but only .*'llama3'"),
        ({"rope_parameters": {**ROPE, "rope_type": "llama3"}}, "invalid config.json"),
        ({"model_type": "llama", "mlp_bias": True}, "mlp_bias is True"),
        ({"quantization_config": {"quant_method": "awq", "bits": 4}}, "is quantised"),
        ({"model_type": "qwen3_moe"}, "is of type qwen3_moe; supported are llama, qwen2, "),
        ({"model_type": "mistral"}, "is of type mistral; supported are llama, qwen2, "),
        ({"model_type": None}, "has no model_type; supported are"),
        ({"model_type": "idefics3", "text_config": {"model_type": "gemma2"}}, "has a gemma2 language model"),
        ({"num_attention_heads": 0}, "invalid config.json"),
        ({"num_key_value_heads": 0}, "kv_heads 0"),
    ],
)
def test_what_the_decoder_does_not_compute_is_refused(
    tmp_path: Path, changes: dict[str, Any], message: str
) -> None:
    qwen().save_pretrained(tmp_path)
    edit_config(tmp_path, **changes)
    with pytest.raises(ValueError, match=message) as caught:
        config_of(tmp_path)
    assert "\n" not in str(caught.value)


def test_code_that_comes_with_a_checkpoint_is_not_run(tmp_path: Path) -> None:
    ran = tmp_path / "ran"
    (tmp_path / "evil.py").write_text(f"open({str(ran)!r}, 'w')\n")
    config = {"model_type": "evil", "auto_map": {"AutoConfig": "evil.EvilConfig"}}
    (tmp_path / "config.json").write_text(json.dumps(config))
    with pytest.raises(ValueError, match="is of type evil"):
        config_of(tmp_path)
    assert not ran.exists()


def test_pickled_weights_are_refused(tmp_path: Path) -> None:
    model = qwen()
    model.config.save_pretrained(tmp_path)
    torch.save(model.state_dict(), tmp_path / "pytorch_model.bin")
    with pytest.raises(ValueError, match="no weights in safetensors"):
        load(tmp_path)


def test_damaged_files_are_refused(tmp_path: Path) -> None:
    qwen().save_pretrained(tmp_path)
    weights = tmp_path / "model.safetensors"
    weights.write_bytes(weights.read_bytes()[:-100])
    with pytest.raises(ValueError, match="incomplete or damaged"):
        load(tmp_path)
    edit_config(tmp_path, hidden_size="wide")
    with pytest.raises(ValueError, match=r"invalid config\.json"):
        config_of(tmp_path)
    (tmp_path / "config.json").write_text("{")
    with pytest.raises(ValueError, match=r"invalid config\.json"):
        config_of(tmp_path)


def test_a_folder_that_is_not_there_is_one_line(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="no such folder"):
        config_of(tmp_path / "nothing")
    with pytest.raises(ValueError, match=r"has no config\.json"):
        config_of(tmp_path)
