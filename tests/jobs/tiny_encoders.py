"""Encoders of every family with random weights, in folders as transformers writes them."""

import string

import torch
import transformers as tf

BLOCKS = {"hidden_size": 24, "num_attention_heads": 2, "num_hidden_layers": 2}
TOWER = BLOCKS | {"intermediate_size": 40}
TEXT = TOWER | {"vocab_size": 64, "max_position_embeddings": 16, "bos_token_id": 2, "eos_token_id": 1}
SQUARE = {"height": 28, "width": 28}
LETTERS = string.ascii_lowercase


def _gemma():
    """Unlike SigLIP 2's own class, it keeps upper case, as the published configurations do."""
    words = ["<pad>", "<eos>", "<bos>", "<unk>", "<mask>", "▁", *LETTERS, *"ABC"]
    return tf.GemmaTokenizer({word: number for number, word in enumerate(words)}, [], padding_side="right")


def _siglip():
    vision = TOWER | {"patch_size": 14, "image_size": 28}
    config = tf.SiglipConfig(text_config=TEXT, vision_config=vision)
    return tf.SiglipModel(config), tf.SiglipImageProcessor(size=SQUARE), _gemma()


def _naflex():
    config = tf.Siglip2Config(text_config=TEXT, vision_config=TOWER | {"patch_size": 8, "num_patches": 9})
    return tf.Siglip2Model(config), tf.Siglip2ImageProcessor(patch_size=8, max_num_patches=12), _gemma()


def _clip():
    """With the activation of LAION's models, and a `projection_dim` that the towers do not repeat."""
    vision = TOWER | {"patch_size": 14, "image_size": 28, "hidden_act": "gelu"}
    words = ["!", "<|endoftext|>", "<|startoftext|>", *LETTERS, *(f"{one}</w>" for one in LETTERS)]
    return (
        tf.CLIPModel(tf.CLIPConfig(text_config=TEXT, vision_config=vision, projection_dim=20)),
        tf.CLIPImageProcessor(size={"shortest_edge": 28}, crop_size=SQUARE),
        tf.CLIPTokenizer({word: number for number, word in enumerate(words)}, []),
    )


def _dinov2(kind=tf.Dinov2Model, **more):
    config = kind.config_class(**BLOCKS, patch_size=14, image_size=42, **more)
    normal = {"image_mean": [0.485, 0.456, 0.406], "image_std": [0.229, 0.224, 0.225]}
    return kind(config), tf.BitImageProcessor(size={"shortest_edge": 32}, crop_size=SQUARE, **normal)


FAMILIES = {
    "siglip": _siglip,
    "naflex": _naflex,
    "clip": _clip,
    "dinov2": _dinov2,
    "dinov2-giant": lambda: _dinov2(use_swiglu_ffn=True),
    "dinov2-registers": lambda: _dinov2(tf.Dinov2WithRegistersModel),
    "siglip-vision": lambda: (_siglip()[0].vision_model, _siglip()[1]),
}


def publish_encoder(folder, family):
    """Write a checkpoint; return its model, its image processor and, if it has one, its tokenizer."""
    torch.manual_seed(0)
    parts = FAMILIES[family]()
    with torch.no_grad():  # so that no norm or bias is neutral
        for weight in parts[0].eval().parameters():
            weight.add_(0.1 * torch.randn_like(weight))
    for part in parts:
        part.save_pretrained(folder)
    return parts
