.PHONY: setup demo ui test chaos gpu-test cluster-test deploy-test image lint docs reference bench lock record-interface
VENV := .venv
BIN := $(VENV)/bin
HOME_DIR ?= $(CURDIR)/.nextscale
STAMP := $(VENV)/.installed
# A distribution's Python is built with optimisations, pyenv's is not. torch.compile needs its headers.
SYSTEM_PYTHON := $(patsubst /usr/include/%/Python.h,/usr/bin/%,$(wildcard /usr/include/python3.1[123]/Python.h))
PYTHON ?= $(or $(lastword $(wildcard $(SYSTEM_PYTHON))),>=3.11,<3.14)

setup: $(STAMP)  ## create a virtual environment with the versions pinned in requirements.lock; TORCH=cpu: without CUDA; PYTHON=path: with that interpreter

$(STAMP): requirements.lock pyproject.toml
	@command -v uv >/dev/null || python3 -m pip install --quiet uv
	test -x $(BIN)/python || uv venv --quiet --allow-existing --python '$(PYTHON)' $(VENV)
	uv pip install --compile-bytecode --python $(BIN)/python --constraint requirements.lock --editable '.[dev]' \
	  $(if $(TORCH),--torch-backend $(TORCH))
	@touch $(STAMP)

demo: setup  ## run the whole pipeline, from captioned pictures to a trained model and its samples
	$(BIN)/nextscale demo --home $(HOME_DIR)

ui: setup  ## show data, thresholds, trainings and the asset graph in a browser, on localhost only
	$(BIN)/nextscale up --home $(HOME_DIR)

test: setup
	PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q --numprocesses 2 --dist loadfile --no-loadscope-reorder

chaos: setup  ## test kills, faults and training on several workers; slower than `make test`
	PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q -m chaos

gpu-test: setup  ## compare your GPU with the CPU, and its speed and memory with the plan; see docs/gpus.md
	$(BIN)/python bench/gpu_test.py

cluster-test: setup  ## run a recipe on several hosts that fail; needs Linux, root, iproute2, PostgreSQL, rclone and Slurm
	$(BIN)/python -m pytest -q --capture=no -m cluster tests/cluster

deploy-test: setup  ## run what infra/deploy describes, without a container engine; see docs/kubernetes.md
	$(BIN)/python -m pytest -v -m deploy tests/deploy

image:  ## build the last commit as nextscale:<commit>
	git archive HEAD | docker build --file infra/deploy/Dockerfile --tag nextscale:$$(git rev-parse --short=12 HEAD) -

lint: setup
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

docs: setup  ## build the searchable site from docs/ into build/docs/site; fails on a broken link or anchor
	$(BIN)/python -m docs.tools.site

reference: setup  ## regenerate docs/reference/ and the recipes' JSON Schema after changing a key, a help text or the API
	$(BIN)/python -m docs.tools.reference

bench: setup  ## run every benchmark; one that needs arguments only prints its usage (status 2)
	for script in $$(grep -l __main__ bench/*.py); do $(BIN)/python $$script || test $$? = 2 || exit 1; done

lock:  ## update requirements.lock after changing dependencies in pyproject.toml
	uv pip compile --quiet pyproject.toml --all-extras --universal --python-version 3.11 \
	  --generate-hashes --no-emit-index-url --no-annotate --no-header --output-file requirements.lock

record-interface: setup  ## at a release: record what later versions must keep; see CONTRIBUTING.md
	$(BIN)/python tests/releases/interface.py
