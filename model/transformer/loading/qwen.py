"""Keep the earlier, Qwen-specific names of the functions in `backbone`, which now load other models too."""

from nextscale.model.transformer.loading.backbone import backbone_config as qwen_config
from nextscale.model.transformer.loading.backbone import load_backbone as load_qwen
from nextscale.model.transformer.loading.backbone import start_images

__all__ = ["load_qwen", "qwen_config", "start_images"]
