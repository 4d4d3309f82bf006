"""Compute optical flow, the displacement of each pixel from one frame to the next, with DIS or RAFT.

Shapes: N pairs of frames; H, W pixels; 3 is RGB; 2 is x to the right, then y downwards.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.jobs.curate.video.settings import DisFlow, RaftFlow

if TYPE_CHECKING:
    from torch import Tensor

    from nextscale.jobs.common.runtime.batch_runner import Network

Frames = npt.NDArray[np.uint8]
Flows = npt.NDArray[np.float32]

Flow = Callable[[Frames, Frames], Flows]
"""An optical flow function, from frames and their successors [N, H, W, 3] to pixel shifts [N, H, W, 2]."""

REDUCED_PIXELS = 288 * 160
"""The number of pixels at which RAFT measures a clip. Its time grows faster than the number of pixels."""

_RAFT_STEP, _RAFT_SIDE = 8, 128
"""The constraints on RAFT's input sides: multiples of `_RAFT_STEP`, and at least `_RAFT_SIDE` pixels."""
_MOST_CORRELATIONS = 1 << 28
"""The maximum number of entries, 4 bytes each, in the correlation volumes of one RAFT batch.

RAFT compares every cell of a frame with every cell of the next frame. An interval of a typical video takes a
tenth of this limit. For a very wide video, fewer pairs fit at once.
"""


def open_flow(method: DisFlow | RaftFlow, inference: Inference | None = None) -> Flow:
    """Return the optical flow function that the recipe selects, loading its weights if it has any.

    Raises:
        UserError: the weights cannot be loaded.
    """
    return Raft(method, inference) if isinstance(method, RaftFlow) else dis_flow


def dis_flow(before_NHW3: Frames, after_NHW3: Frames) -> Flows:
    """Compute the optical flow between pairs of frames with the fast preset of OpenCV's DIS.

    See Kroeger et al., "Fast optical flow using dense inverse search" (2016).
    """
    method: Any = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    flows_NHW2 = np.empty((*before_NHW3.shape[:3], 2), np.float32)
    for before_HW3, after_HW3, flow_HW2 in zip(before_NHW3, after_NHW3, flows_NHW2, strict=True):
        before_HW, after_HW = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in (before_HW3, after_HW3))
        # Pass None, because OpenCV would use an array as its initial estimate.
        flow_HW2[:] = method.calc(before_HW, after_HW, None)
    return flows_NHW2


def compute_reduced(flow: Flow, before_NHW3: Frames, after_NHW3: Frames) -> Flows:
    """Compute the optical flow at no more than `REDUCED_PIXELS`, and scale it to the frames' size."""
    height, width = before_NHW3.shape[1:3]
    scale = min(1.0, math.sqrt(REDUCED_PIXELS / (height * width)))
    size = tuple(max(1, round(side * scale / _RAFT_STEP)) * _RAFT_STEP for side in (width, height))
    small = (
        np.stack([cv2.resize(frame_HW3, size, interpolation=cv2.INTER_AREA) for frame_HW3 in frames_NHW3])
        for frames_NHW3 in (before_NHW3, after_NHW3)
    )
    flows_NHW2 = np.stack([cv2.resize(flow_HW2, (width, height)) for flow_HW2 in flow(*small)])
    return np.asarray(flows_NHW2 * (width / size[0], height / size[1]), np.float32)


class Raft:
    """An optical flow estimator that runs torchvision's RAFT network.

    See Teed and Deng, "RAFT: Recurrent all-pairs field transforms for optical flow" (2020).
    """

    def __init__(self, method: RaftFlow, inference: Inference | None = None) -> None:
        """Build RAFT and load its weights, without executing any code from the weights file.

        Raises:
            UserError: the weights cannot be read or downloaded, or belong to another model.
        """
        from nextscale.jobs.common.runtime.batch_runner import Runner, resolve_device
        from nextscale.jobs.curate.video.raft_weights import load_raft

        # The 8 bits of bf16 would round a displacement of 100 pixels to half a pixel.
        inference = (inference or PLAIN_INFERENCE).model_copy(update={"precision": "fp32"})
        device = method.device or inference.device or "cpu"
        self._device = resolve_device(device, "curation.video.flow.device")
        self._runner = Runner.capped("curation.video.flow", self._device, method.gpus_per_worker, inference)
        self._networks: dict[tuple[int, ...], Network] = {}
        self._model = self._runner.prepare_network(load_raft(method))

    def __call__(self, before_NHW3: Frames, after_NHW3: Frames, /) -> Flows:
        """Compute the optical flow between pairs of frames, as displacements in pixels [N, H, W, 2].

        Raises:
            UserError: memory ran out.
        """
        import torch

        from nextscale.jobs.common.runtime.batch_runner import Network, require_finite

        height, width = size = before_NHW3.shape[1:3]
        if size not in self._networks:
            cells = _pad_side(height) * _pad_side(width) // _RAFT_STEP**2
            at_once = max(1, _MOST_CORRELATIONS // cells**2)
            self._networks[size] = Network(self._forward, cpu_batch=at_once, gpu_batch=at_once)
        pairs = list(zip(before_NHW3, after_NHW3, strict=True))
        flows_N2HW = torch.stack(list(self._runner.over(pairs, self._networks[size])))[..., :height, :width]
        require_finite(flows_N2HW := flows_N2HW.cpu(), "curation.video.flow")
        flows_NHW2: Flows = flows_N2HW.permute(0, 2, 3, 1).numpy()
        return flows_NHW2

    def _forward(self, pairs: list[tuple[Frames, Frames]]) -> Any:
        return self._model(*(self._input(np.stack(frames)) for frames in zip(*pairs, strict=True)))[-1]

    def _input(self, frames_NHW3: Frames) -> Tensor:
        """Convert frames to a tensor [N, 3, H, W] from -1 to 1, edge-padded to a size that RAFT accepts."""
        import torch
        from torch.nn.functional import pad

        height, width = map(_pad_side, frames_NHW3.shape[1:3])
        frames_N3HW = torch.from_numpy(frames_NHW3).to(self._device).permute(0, 3, 1, 2).float() / 127.5 - 1
        missing = (0, width - frames_N3HW.shape[3], 0, height - frames_N3HW.shape[2])
        return pad(frames_N3HW, missing, "replicate")


def _pad_side(side: int) -> int:
    return max(_RAFT_SIDE, -(-side // _RAFT_STEP) * _RAFT_STEP)
