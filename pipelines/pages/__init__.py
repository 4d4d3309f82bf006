"""The pages of `nextscale up`. `server` runs them beside Dagster's, `app` puts them together, and each of
`overview`, `data`, `thresholds`, `training` and `draw` is one of them, with a template of the same name."""
