"""Train the transformer stage by stage, with a training loop that all other trainings share.

Ray Train runs the workers, and DeepSpeed shards the optimizer state. Read `run.py` first: it is the job that
trains one stage. `loop.py` is the shared loop, `harness.py` starts and restarts its workers, `engine.py`
updates the weights, and `checkpoints.py` saves and restores them. `held_out_watch.py` warns if a family's
held-out loss rises, and `sample_schedule.py` generates the sample images.

Terms:

- A *stage* is a training phase, such as pretraining or SFT. A *run* is the training of a stage with one set
  of settings, and is identified by its output folder.
- A *pack* is a packed sequence of documents, and forms one micro-batch.
- A `World` is one worker's view of the process group. "First" in its method names means rank 0.
- A *row* is the dictionary of one step's metrics.
- *Moments* are the optimizer state.
- A *receipt* is a small JSON file that is written last, to mark a checkpoint or a training as complete.
- A checkpoint's *history* is a hash of everything that determined its weights. Runs with the same history up
  to a step can resume from each other's checkpoints.
- A *base* is a nextscale model from outside the recipe that a stage starts from.
"""
