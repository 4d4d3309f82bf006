"""The place Overview: the state of the pipeline, the next action, the schedules, and each asset's page."""
