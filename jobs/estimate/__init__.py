"""What a recipe will take, before anything runs: `nextscale plan`. See docs/planning.md."""
