"""Generate replay data, which protects a fine-tuned model against catastrophic forgetting.

*Replay* means that the model in `model.pretrained` generates images before training, and that every training
stage mixes these images into its data. Read `settings.py` first, which adds them to a stage's mixture.
`run.py` is the job that generates them.
"""
