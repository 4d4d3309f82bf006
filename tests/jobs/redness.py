"""A harmless stand-in for a classifier of unsafe images."""

import torch
import transformers


def redness(folder, **config):
    """Save a real classifier whose second label means that an image has some red."""
    labels = {0: "plain", 1: "Red, crimson"}
    sizes = {"embedding_size": 1, "hidden_sizes": [1], "depths": [1], "layer_type": "basic"}
    model = transformers.ResNetForImageClassification(
        transformers.ResNetConfig(**sizes, id2label=labels, **config)
    )
    with torch.no_grad():
        for one in model.modules():
            if isinstance(one, torch.nn.Conv2d):
                one.weight.zero_()
        model.resnet.embedder.embedder.convolution.weight[0, 0, 3, 3] = 1
        model.classifier[1].weight.copy_(torch.tensor([[0.0], [100.0]]))
        model.classifier[1].bias.copy_(torch.tensor([0.0, -5.0]))
    model.save_pretrained(folder)
    transformers.BitImageProcessor(size={"shortest_edge": 32}, crop_size=32).save_pretrained(folder)
    return str(folder)
