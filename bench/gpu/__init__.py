"""The checks behind `make gpu-test`, which verify that nextscale works on the user's GPU.

Read `gpu_test.py` first: it runs each *part*, which is a group of checks, and writes the result file.
`gpu_agreement.py` compares results with the CPU, `gpu_reduction.py` checks gradient reduction across two
GPUs, and `gpu_speed.py` measures speed and memory.
"""
