"""A small CNN classifier that scores generated images of 28x28 or 32x32 pixels.

It is trained only on real training images.

Shapes: N images, C channels, H W pixels, D features, K classes.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn import functional

CLASSES = 10
EPOCHS, BATCH_SIZE, LEARNING_RATE = 2, 100, 4e-3


class Classifier(nn.Module):
    """An image classifier with three convolutions and a hidden layer, whose output serves as features."""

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
        """Return the features [N, D] and class logits [N, K] of uint8 images."""
        features_ND = self.body(images_NCHW / 127.5 - 1)
        return features_ND, self.head(features_ND)


def train_classifier(images_NCHW: Tensor, labels_N: Tensor) -> Classifier:
    """Train a new classifier with a fixed seed, and return it in evaluation mode."""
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
