"""The place Training: the table of models, each model's page, comparisons and benchmarks.

Read `training_page.py` first. `launch.py` has the routes that change something. They put requests into
`launch_queue.py`, which runs each as a `nextscale` command.
"""
