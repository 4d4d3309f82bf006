"""Send a training's metrics to the terminal and to experiment trackers, and publish its results."""
