# `make image` builds the last commit as nextscale:<commit>.
# Dagster, its proxy and all Ray nodes use this image. torch includes CUDA, and the host provides the driver.
FROM python:3.14-slim-bookworm

# torch.compile needs a compiler. tini collects the processes that runs leave behind.
# Without libibverbs and its providers, NCCL silently uses TCP between machines.
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
    ca-certificates g++ ibverbs-providers libibverbs1 nginx openssl tini \
 && rm -r /var/lib/apt/lists/* \
 && useradd --uid 1000 --create-home nextscale \
 && python3 -m venv /opt/venv \
 && /opt/venv/bin/pip install --no-cache-dir uv==0.14.1
ENV PATH=/opt/venv/bin:/usr/sbin:/usr/bin VIRTUAL_ENV=/opt/venv UV_LINK_MODE=copy

WORKDIR /opt/nextscale
COPY pyproject.toml requirements.lock ./
RUN --mount=type=cache,target=/root/.cache/uv \
    uv pip install --compile-bytecode --constraint requirements.lock --requirements pyproject.toml \
    --extra postgres --extra videos --extra diffusion hatchling
COPY . ./
RUN uv pip install --no-cache --no-deps --no-build-isolation --editable . && python -m compileall -q .

# Some clouds mount the GPU driver here without adding it to the linker's path.
ENV LD_LIBRARY_PATH=/usr/local/nvidia/lib64
# The user is given as a number, so that Kubernetes can verify that it is not root.
USER 1000
WORKDIR /home/nextscale
ENV HOME=/home/nextscale PYTHONUTF8=1 PYTHONUNBUFFERED=1 RAY_USAGE_STATS_ENABLED=0
# KubeRay runs a plain `ray start`. The file keeps that from asking the clouds' metadata addresses, and the
# invalid address keeps it from reporting that the statistics are off.
RUN echo '{}' > ray_bootstrap_config.yaml
ENV RAY_USAGE_STATS_REPORT_URL=disabled
ENTRYPOINT ["tini", "--"]
CMD ["nextscale", "--help"]
