"""What a recipe will take, before anything runs: `nextscale plan`. See docs/gpus.md."""
