"""Run the `ray` command without the requests that `ray_usage_stats.py` describes.

Use it to start the head of a cluster: `python -m nextscale.infra.launching.ray_cli start --head`.
"""

from nextscale.infra.launching.ray_usage_stats import disable_usage_stats

if __name__ == "__main__":
    from ray.scripts.scripts import main

    disable_usage_stats()
    main()
