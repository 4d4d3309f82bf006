.PHONY: setup demo ui test test-integration chaos test-all gpu-test cluster-test deploy-test image lint docs reference bench lock record-release
VENV := .venv
BIN := $(VENV)/bin
HOME_DIR ?= $(CURDIR)/.nextscale
STAMP := $(VENV)/.installed
# A distribution's Python is built with optimisations, pyenv's is not. torch.compile needs its headers.
SYSTEM_PYTHON := $(patsubst /usr/include/%/Python.h,/usr/bin/%,$(wildcard /usr/include/python3.1[123]/Python.h))
PYTHON ?= $(or $(lastword $(wildcard $(SYSTEM_PYTHON))),>=3.11,<3.14)
# Without TORCH, an environment keeps its build of torch: the one last asked for, else the one in torch's version.
TORCH_TAG := $(patsubst %.dist-info,%,$(word 2,$(subst +, ,$(notdir $(wildcard $(VENV)/lib/*/site-packages/torch-*+*.dist-info)))))
TORCH_HAD := $(or $(shell cat $(VENV)/.torch 2>/dev/null),$(TORCH_TAG),$(if $(wildcard $(STAMP)),pypi))
TORCH_BUILD := $(or $(TORCH),$(TORCH_HAD),$(UV_TORCH_BACKEND),pypi)
unexport UV_TORCH_BACKEND
# The lock describes PyPI's build. Another has other files of the same versions, and its own CUDA libraries.
TORCH_PACKAGES := ^(torch|torchvision|triton)==
CUDA_PACKAGES := ^(cuda-(bindings|toolkit)|nvidia-(cu|nccl|nv))
UV := PATH="$(BIN):$$PATH" uv
# Into a folder, because distributions let pip change neither the system's packages nor the user's (PEP 668).
GET_UV := pip install --quiet --upgrade --target $(VENV)/uv uv==0.13.15
INSTALL := $(UV) pip install --python $(BIN)/python --editable '.[dev]' \
  $(if $(filter pypi,$(TORCH_BUILD)),--constraint requirements.lock,--constraint $(VENV)/constraints.txt --torch-backend $(TORCH_BUILD))

setup: $(STAMP)  ## create a virtual environment with the versions pinned in requirements.lock; TORCH=cpu, cu126 or pypi: with that build of torch; PYTHON=path: with that interpreter

$(STAMP): requirements.lock pyproject.toml
	@# A uv that knows the newest build of torch is recent enough. Otherwise the environment gets its own.
	@$(UV) pip install --help 2>/dev/null | grep -q cu132 \
	  || { { $(UV) $(GET_UV) 2>/dev/null || python3 -m $(GET_UV); } && mkdir -p $(BIN) && ln -sf ../uv/bin/uv $(BIN); } \
	  || { echo "A recent uv could not be installed. Check the network, and install pip (apt install python3-pip)" \
	    "or uv itself: https://docs.astral.sh/uv" >&2; exit 1; }
	test -x $(BIN)/python || $(UV) venv --quiet --allow-existing --python '$(PYTHON)' $(VENV)
	@awk '/^[^ ]/ { skip = /$(CUDA_PACKAGES)/ } /$(TORCH_PACKAGES)/ { sub(/ *\\$$/, ""); print; skip = 1 } !skip' \
	  requirements.lock > $(VENV)/constraints.txt
ifneq ($(TORCH_BUILD),$(TORCH_HAD))
	@$(INSTALL) --quiet --dry-run --reinstall || { echo "TORCH=$(TORCH_BUILD) cannot be installed, so nothing was changed." \
	  "Check the network, or choose pypi, cpu, cu126, cu130 or cu132: see docs/getting-started.md" >&2; exit 1; }
	@rm -f $(STAMP)
	@# uv would keep any build of the right version, and the libraries of CUDA 12 and 13 overwrite each other's files.
	@$(UV) pip freeze --python $(BIN)/python | awk '/$(TORCH_PACKAGES)|$(CUDA_PACKAGES)/' \
	  | $(UV) pip uninstall --quiet --python $(BIN)/python --requirements /dev/stdin
	@echo $(TORCH_BUILD) > $(VENV)/.torch
endif
	$(INSTALL) --compile-bytecode
	@touch $(STAMP)

ifneq ($(TORCH_BUILD),$(TORCH_HAD))
.PHONY: $(STAMP)
endif

demo: setup  ## run the whole pipeline, from captioned pictures to a trained model and its samples
	$(BIN)/nextscale demo --home "$(HOME_DIR)"

ui: setup  ## show data, thresholds, trainings and the asset graph in a browser, on localhost only
	$(BIN)/nextscale up --home "$(HOME_DIR)"

PYTEST := PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q --dist loadfile --no-loadscope-reorder \
  $(if $(PART),--part=$(PART))

test: setup  ## run the quick tests, which need no browser and no network; PART=name: only that part, see CONTRIBUTING.md
	$(PYTEST) --numprocesses 2 -m quick --timeout 900

test-integration: setup  ## run the tests that use Ray, a browser or published models, and other slow ones; takes PART
	$(PYTEST) --numprocesses 2 -m integration --timeout 900

chaos: setup  ## test kills, injected faults and the tutorials; takes PART, and PART=core for those that CI runs
	@# These tests often wait, so a third process keeps two cores busy.
	$(PYTEST) --numprocesses 3 -m chaos

test-all: test test-integration chaos  ## run all three tiers

gpu-test: setup  ## compare your GPU with the CPU, and its speed and memory with the plan; see docs/gpus.md
	$(BIN)/python -m bench.gpu.gpu_test

cluster-test: setup  ## run a recipe on several hosts that fail; needs Linux, root, iproute2, PostgreSQL, rclone and Slurm
	$(BIN)/python -m pytest -q --capture=no -m cluster tests/cluster

deploy-test: setup  ## run what infra/deploy describes, without a container engine; see docs/cluster.md#kubernetes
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
	for script in $$(grep -l __main__ bench/*/*.py | grep -v /peers/ | sed 's/\.py$$//' | tr / .); do \
	  $(BIN)/python -m $$script || test $$? = 2 || exit 1; done

lock:  ## update requirements.lock after changing dependencies in pyproject.toml
	$(UV) pip compile --quiet pyproject.toml --all-extras --universal --python-version 3.11 \
	  --generate-hashes --no-emit-index-url --no-annotate --no-header --output-file requirements.lock

record-release: setup  ## at a release: record what later versions must keep; see CONTRIBUTING.md
	$(BIN)/python tests/releases/fingerprints.py
	$(BIN)/python tests/releases/interface.py
	$(BIN)/python tests/releases/resolved_recipes.py
	PYTHONPATH=tests $(BIN)/python tests/releases/make_home.py
