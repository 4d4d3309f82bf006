"""A small CNN that judges images of 28 or 32 pixels. It learns from real training images alone.

Shapes: N images, C channels, H W pixels, D features, K classes.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn import functional

CLASSES = 10
EPOCHS, BATCH_SIZE, LEARNING_RATE = 2, 100, 4e-3


class Classifier(nn.Module):
    """Three convolutions and a hidden layer, whose activations are the features."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        layers: list[nn.Module] = []
        for before, after in ((channels, 16), (16, 32), (32, 64)):
            convolution = nn.Conv2d(before, after, 3, padding=1, bias=False)
            layers += [convolution, nn.MaxPool2d(2, ceil_mode=True), nn.BatchNorm2d(after), nn.ReLU()]
        self.body = nn.Sequential(*layers, nn.Flatten(), nn.Linear(64 * 4 * 4, 128), nn.ReLU())
        self.head = nn.Linear(128, CLASSES)
        self.to(memory_format=torch.channels_last)

    def forward(self, images_NCHW: Tensor) -> tuple[Tensor, Tensor]:
        """The features [N, D] and logits [N, K] of images in bytes."""
        features_ND = self.body(images_NCHW / 127.5 - 1)
        return features_ND, self.head(features_ND)


def train_classifier(images_NCHW: Tensor, labels_N: Tensor) -> Classifier:
    """A new classifier, trained with a fixed seed."""
    torch.manual_seed(0)
    model = Classifier(images_NCHW.shape[1])
    batches = torch.split(torch.cat([torch.randperm(len(labels_N)) for _ in range(EPOCHS)]), BATCH_SIZE)
    optimizer = torch.optim.AdamW(model.parameters(), fused=True)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, LEARNING_RATE, len(batches), pct_start=0.15)
    for rows in batches:
        optimizer.zero_grad()
        loss = functional.cross_entropy(model(images_NCHW[rows])[1], labels_N[rows])
        loss.backward()  # type: ignore[no-untyped-call]
        optimizer.step()
        schedule.step()
    return model.eval()
