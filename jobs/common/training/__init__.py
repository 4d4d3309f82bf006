"""Provide the machinery that all trainings share. It knows nothing of packs or data families.

A training supplies a `Trainer` (`loop.py`), and its job passes the loop to `run_loop` (`launching/`). The
transformer's stages, GRPO, the tokenizer, the semantic encoder and the diffusion decoder all work this way.
The first two update the transformer with an `Engine` (`optimizers/`), and the others extend `PlainTrainer`.

- A *run* is a training with one set of settings, and is identified by its output folder.
- A `World` is one worker's view of the process group. "First" in its method names means rank 0.
- A *row* is the dictionary of one step's metrics.
- A *receipt* is a small JSON file that is written last, to mark a checkpoint or a training as complete.
- A checkpoint's *history* is a hash of everything that determined its weights. Runs with the same history up
  to a step can resume from each other's checkpoints.
"""
