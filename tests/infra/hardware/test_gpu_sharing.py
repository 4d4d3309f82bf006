"""Workers share a GPU only if its memory, the cores and the host's memory are all enough."""

import pytest

from nextscale.infra.hardware.gpu_sharing import count_workers_per_gpu

GIB = 2**30


@pytest.mark.parametrize(
    ("card", "cores", "host", "worker", "workers"),
    [
        (140, 16, 128, 3, 4),
        (140, 96, 999, 1, 4),
        (40, 16, 128, 3, 2),
        (24, 16, 128, 1, 1),
        (8, 16, 128, 1, 1),
        (140, 8, 128, 3, 2),
        (140, 2, 128, 3, 1),
        (140, 16, 8, 3, 1),
        (80, 16, 128, 43, 1),
    ],
)
def test_the_scarcest_resource_decides(card, cores, host, worker, workers):
    assert count_workers_per_gpu(card * GIB, cores, host * GIB, worker * GIB) == workers
