"""Train the transformer stage by stage (paper 3.2), with the shared machinery of `jobs/common/training/`.

`run.py` is the job. Read `trainer.py` first, which puts these parts together:

- the initial model: `start.py` and `base_model.py`
- the data: `loader.py` and `pack_shuffle.py`; `readings.py` derives the stage's length from its data
- the loss and the update: `NextScaleTransformer.pack_loss`, which the shared `Engine` calls
- the metrics of a step: `step_metrics.py`
- what watches the training: `held_out/` and `sample_schedule.py`

A *stage* is a training phase, such as pretraining or SFT. A *pack* is a sequence of several documents. A
*base* is a nextscale model from outside the recipe that a stage starts from.
"""
