"""The checks behind `make gpu-test`, which verify that nextscale works on the user's GPU, and time it.

Read `gpu_test.py` first: it lists the cases, runs each in a process of its own, and writes the result file.
`gpu_agreement.py`, `gpu_photos.py`, `gpu_batches.py` and `gpu_sampling.py` compare results with the CPU's.
`gpu_reduction.py` checks gradient reduction across two GPUs, and `gpu_runs.py` runs whole recipes.
`gpu_speed.py` builds the workloads that `gpu_timing.py` times.
"""
