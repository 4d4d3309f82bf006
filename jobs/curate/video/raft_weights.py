"""Load RAFT's weights, in the format of torchvision or in the format of RAFT's authors."""

from __future__ import annotations

import re
from pathlib import Path

from safetensors import SafetensorError
from safetensors.torch import load_file
from torchvision.models import optical_flow

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.state_dicts import StateDict, load_weights
from nextscale.jobs.curate.video.settings import RaftFlow
from nextscale.model.git_lfs import explain_lfs_pointers

SETTING = "curation.video.flow.weights"

_RENAMES = (
    (r"^fnet\.", "feature_encoder."),
    (r"^cnet\.", "context_encoder."),
    (r"(?<=_encoder)\.conv1\.", ".convnormrelu.0."),
    (r"(?<=_encoder)\.norm1\.", ".convnormrelu.1."),
    (r"(?<=_encoder)\.conv2\.", ".conv."),
    (r"(layer\d\.\d)\.conv(\d)\.", r"\1.convnormrelu\2.0."),
    # The authors' large model has the norm of a block's shortcut under two names.
    (r"(layer\d\.\d)\.norm3\.", r"\1.downsample.1."),
    (r"(layer\d\.\d)\.norm(\d)\.", r"\1.convnormrelu\2.1."),
    (r"\.encoder\.convc(\d)\.", r".motion_encoder.convcorr\1.0."),
    (r"\.encoder\.convf(\d)\.", r".motion_encoder.convflow\1.0."),
    (r"\.encoder\.conv\.", ".motion_encoder.conv.0."),
    (r"\.gru\.conv([zrq])\.", r".recurrent_block.convgru1.conv\1."),
    (r"\.gru\.conv([zrq])(\d)\.", r".recurrent_block.convgru\2.conv\1."),
    (r"^update_block\.mask\.0\.", "mask_predictor.convrelu.0."),
    (r"^update_block\.mask\.2\.", "mask_predictor.conv."),
)
"""The patterns that turn the authors' parameter names into torchvision's, applied in order."""


def load_raft(method: RaftFlow) -> optical_flow.RAFT:
    """Build RAFT on the CPU with its weights, without executing any code from the weights file.

    Raises:
        UserError: the weights cannot be read or downloaded, or belong to another model.
    """
    weights = {_rename(name): value for name, value in _read_weights(method).items()}
    model = optical_flow.raft_small() if method.model == "small" else optical_flow.raft_large()
    try:
        model.load_state_dict(weights)
    except RuntimeError as error:
        size = "large" if "mask_predictor.conv.weight" in weights else "small"
        if size != method.model and "update_block.flow_head.conv1.weight" in weights:
            what, fix = f"the weights are of raft_{size}", f"Set curation.video.flow.model={size}"
        else:
            what = "the weights do not match the RAFT model"
            fix = f"Use weights of raft_{method.model}, from torchvision or from RAFT's authors"
        raise UserError(what, f"{SETTING}: {method.weights}", fix) from error
    return model.eval()


def find_published_url(method: RaftFlow) -> str:
    """Return the URL of the weights that torchvision publishes for a size of RAFT."""
    # Avoid `DEFAULT`, which could refer to other weights in another version of torchvision.
    small, large = optical_flow.Raft_Small_Weights.C_T_V2, optical_flow.Raft_Large_Weights.C_T_SKHT_V2
    return str((small if method.model == "small" else large).url)


def _rename(name: str) -> str:
    """Return torchvision's name of a parameter. The authors saved their models inside `DataParallel`."""
    name = name.removeprefix("module.")
    for pattern, replacement in _RENAMES:
        name = re.sub(pattern, replacement, name)
    return name


def _read_weights(method: RaftFlow) -> StateDict:
    """Load RAFT's state dict from a local file, or download the weights that torchvision publishes."""
    fix = f"Set {SETTING} to a file with the weights of raft_{method.model}, or use `kind: dis`"
    if method.weights is None or Path(method.weights).suffix != ".safetensors":
        return load_weights(method.weights, find_published_url(method), SETTING, fix)
    try:
        with explain_lfs_pointers(method.weights):
            return load_file(method.weights)
    except (OSError, ValueError, SafetensorError) as error:
        raise UserError(
            f"cannot be read as weights ({error})", f"{SETTING}: {method.weights}", fix
        ) from error
