"""The pages of `nextscale up`. `server` runs them beside Dagster's, `app` puts them together, and each of
`overview`, `data`, `thresholds`, `training`, `benchmarks` and `draw` is one of them, with its template."""
