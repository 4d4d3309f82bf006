"""Flow against known displacements, and RAFT's weights from files."""

from __future__ import annotations

import re
from pathlib import Path

import cv2
import numpy as np
import numpy.typing as npt
import pytest
import torch
from safetensors.torch import save_file
from torchvision.models.optical_flow import RAFT, raft_large, raft_small

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.video import flow
from nextscale.jobs.curate.video.flow import compute_reduced, dis_flow, open_flow
from nextscale.jobs.curate.video.raft_weights import load_raft
from nextscale.jobs.curate.video.settings import DisFlow, RaftFlow


def detailed(height: int, width: int) -> npt.NDArray[np.uint8]:
    noise = np.random.default_rng(0).normal(size=(height, width, 3))
    smooth = sum(cv2.GaussianBlur(noise, (0, 0), sigma) * sigma for sigma in (2, 6, 18))
    return np.asarray(cv2.normalize(smooth, None, 0, 255, cv2.NORM_MINMAX), np.uint8)


@pytest.mark.parametrize(
    "motion_23",
    [[[1, 0, 5], [0, 1, -3]], [[1.04, 0, -4], [0, 1.04, -3]], [[0.999, -0.03, 3], [0.03, 0.999, -4]]],
    ids=["pan", "zoom", "roll"],
)
def test_dis_finds_where_every_pixel_goes(motion_23: list[list[float]]) -> None:
    before = detailed(160, 200)
    after = cv2.warpAffine(before, np.array(motion_23, float), (200, 160), borderMode=cv2.BORDER_REFLECT)
    (found,) = open_flow(DisFlow())(before[None], after[None])
    y, x = np.mgrid[:160, :200]
    goes = np.einsum("ab,bhw->hwa", np.array(motion_23, float), np.stack([x, y, np.ones_like(x)]))
    missed = np.linalg.norm(np.stack([x, y], axis=2) + found - goes, axis=2)[20:-20, 20:-20]
    assert np.median(missed) < 0.2


@pytest.fixture(scope="module")
def weights(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("raft")
    with torch.random.fork_rng():
        torch.manual_seed(0)
        state = raft_small().state_dict()
    torch.save(state, folder / "small.pth")
    save_file(state, folder / "small.safetensors")
    return folder


@pytest.mark.integration
def test_raft_gives_what_torchvision_gives(weights: Path) -> None:
    frames = np.stack([detailed(128, 136), detailed(136, 136)[8:]])
    model = raft_small().eval()
    model.load_state_dict(torch.load(weights / "small.pth", weights_only=True))
    inputs = torch.from_numpy(frames).permute(0, 3, 1, 2) / 255 * 2 - 1
    with torch.no_grad():
        expected = model(inputs[:1], inputs[1:])[-1].permute(0, 2, 3, 1).numpy()
    for name in ("small.pth", "small.safetensors"):
        found = open_flow(RaftFlow(weights=str(weights / name)))(frames[:1], frames[1:])
        np.testing.assert_allclose(found, expected, atol=1e-3)


@pytest.mark.integration
def test_raft_takes_frames_of_any_size(weights: Path) -> None:
    frames = np.stack([detailed(90, 141)] * 2)
    assert open_flow(RaftFlow(weights=str(weights / "small.pth")))(frames, frames).shape == (2, 90, 141, 2)


@pytest.mark.integration
def test_of_wide_frames_fewer_pairs_are_compared_at_once(
    weights: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The memory for all pairs of cells grows with the square of a frame."""
    raft = open_flow(RaftFlow(weights=str(weights / "small.pth")))
    before, after = (
        np.stack([detailed(128, 200)[:, shift : shift + 128] for shift in shifts])
        for shifts in ((0, 9, 20), (3, 3, 30))
    )
    together = raft(before, after)
    monkeypatch.setattr(flow, "_MOST_CORRELATIONS", 2 * (128 * 128 // 64) ** 2)
    np.testing.assert_allclose(raft(before, after), together, atol=1e-3)


def test_memory_that_runs_out_says_what_to_change(weights: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RAFT, "forward", lambda *_: torch.empty(1 << 60, dtype=torch.uint8))
    frames = np.stack([detailed(128, 128)] * 2)
    with pytest.raises(UserError, match=r"inference\.batch_size: .* Set it to 1"):
        open_flow(RaftFlow(weights=str(weights / "small.pth")))(frames, frames)


def test_weights_that_do_not_fit_are_explained(weights: Path) -> None:
    save_file({"weight": torch.ones(3)}, weights / "other.safetensors")
    with pytest.raises(UserError, match="do not match the RAFT model"):
        open_flow(RaftFlow(weights=str(weights / "other.safetensors")))
    with pytest.raises(UserError, match=r"Set curation\.video\.flow\.model=small"):
        open_flow(RaftFlow(model="large", weights=str(weights / "small.pth")))
    for name in ("none.pth", "none.safetensors"):
        with pytest.raises(UserError, match="kind: dis"):
            open_flow(RaftFlow(weights=str(weights / name)))


def name_as_the_authors(name: str) -> str:
    """The name of a torchvision parameter in the checkpoints of github.com/princeton-vl/RAFT."""
    for number in ("", "1", "2", "3"):
        name = name.replace(f"convnormrelu{number}.0", f"conv{number or 1}")
        name = name.replace(f"convnormrelu{number}.1", f"norm{number or 1}")
    for ours, theirs in {
        "feature_encoder.conv.": "fnet.conv2.",
        "context_encoder.conv.": "cnet.conv2.",
        "feature_encoder": "fnet",
        "context_encoder": "cnet",
        "mask_predictor.convrelu.0": "update_block.mask.0",
        "mask_predictor.conv": "update_block.mask.2",
    }.items():
        name = name.replace(ours, theirs)
    name = re.sub(r"motion_encoder\.conv(?:([cf])[a-z]+(\d))?\.0", r"encoder.conv\1\2", name)
    return "module." + re.sub(r"recurrent_block\.convgru(\d)\.(conv.)", r"gru.\2\1", name)


@pytest.mark.parametrize("size", ["small", "large"])
def test_a_checkpoint_of_the_authors_is_accepted(size: str, tmp_path: Path) -> None:
    state = (raft_small if size == "small" else raft_large)().state_dict()
    theirs = {name_as_the_authors(name): value for name, value in state.items()}
    if size == "small":  # It has one GRU, without a number.
        theirs = {re.sub(r"(gru\.conv.)1", r"\1", name): value for name, value in theirs.items()}
    theirs |= {name.replace("downsample.1", "norm3"): value for name, value in theirs.items()}
    assert {"module.fnet.conv1.weight", "module.update_block.encoder.convf2.bias"} <= theirs.keys()
    torch.save(theirs, tmp_path / "raft.pth")
    loaded = load_raft(RaftFlow(model=size, weights=str(tmp_path / "raft.pth"))).state_dict()
    assert all(torch.equal(value, loaded[name]) for name, value in state.items())


def test_flow_at_a_reduced_size_is_in_the_pixels_of_the_frames() -> None:
    before, sizes = detailed(256, 456), []

    def record(*frames):
        sizes.append(frames[0].shape[1:3])
        return dis_flow(*frames)

    (found,) = compute_reduced(record, before[None], np.roll(before, (4, -9), (0, 1))[None])
    assert sizes == [(160, 288)]
    np.testing.assert_allclose(np.median(found, axis=(0, 1)), (-9, 4), atol=0.3)
