"""The image tokenizer, a multi-scale VQ-VAE that converts images to codebook indices and back.

Read `tokenizer.py` first, then `quantizer.py` and `config.py`. The tokenizer has two *branches*, whose
codebooks share their indices. The *pixel branch* is a CNN that reconstructs the image. The *semantic branch*
is a vision transformer, which learns to reconstruct the features of a frozen *teacher* encoder. The optional
*linear path* is a linear shortcut around each CNN, which speeds up short trainings.

`losses.py`, `codebook.py` and `warm_start.py` are used in training. `detect_format.py` is the entry point for
importing the checkpoints of TokenFlow, VAR and Switti.
"""

from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.tokenizer import Correction, ImageTokenizer

__all__ = ["Correction", "ImageTokenizer", "TokenizerConfig"]
