"""Generate images and text with a trained model.

Read `model.py` first. It defines `nextscale.Model`, which validates the caller's inputs and builds a `Task`
(`task.py`) for each prompt. The task runs on a `Generator` (`generator.py`), which holds the loaded networks
and converts between text or images and tokens.

Terms of this package:

- A *mode* selects the kind of output: an image (`picture`), `text`, a chain of thought followed by an image
  (`think`), or an `interleaved` document of both.
- `Written` is the type of one generated sample or one dialogue turn: a sequence of strings and PIL images.
- `made_by` is the provenance of a sample (settings and model hashes), which is stored in its PNG file.
- To *refine* is to decode with the diffusion decoder instead of the image tokenizer's decoder.
"""
