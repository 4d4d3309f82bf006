.PHONY: setup demo ui test test-integration chaos test-all gpu-test cluster-test deploy-test image lint docs reference bench lock record-release
VENV := .venv
BIN := $(VENV)/bin
HOME_DIR ?= $(CURDIR)/.nextscale
STAMP := $(VENV)/.installed
# A distribution's Python is built with optimisations, pyenv's is not. torch.compile needs its headers.
SYSTEM_PYTHON := $(patsubst /usr/include/%/Python.h,/usr/bin/%,$(wildcard /usr/include/python3.14/Python.h))
# PYTHON on the command line replaces an environment that has another. A variable of the shell does not.
SETUP := -BEs -m bootstrap --venv '$(VENV)' --torch '$(TORCH)' --torch-if-new '$(UV_TORCH_BACKEND)' \
  $(if $(filter command,$(origin PYTHON)),--python,--python-if-new) '$(PYTHON)' --prefer $(SYSTEM_PYTHON)
# uv would apply this variable to the lock, too, and to PyPI's build.
unexport UV_TORCH_BACKEND
UV := PATH="$(BIN):$$PATH" uv

setup: $(STAMP)  ## install the versions in requirements.lock; optional: TORCH=cpu, cu126 or pypi, PYTHON=path, VENV=folder

# Any Python from 3.6 on can run bootstrap/, which then chooses the environment's Python.
$(STAMP): requirements.lock pyproject.toml
	@for python in $(SYSTEM_PYTHON) python3 python3.14 python '$(PYTHON)'; do \
	  if "$$python" -BEs -c 'import bootstrap.commands' 2>/dev/null; then exec "$$python" $(SETUP); fi; done; \
	if command -v uv >/dev/null; then exec uv run --no-project --python 3.14 python $(SETUP); fi; \
	echo "No Python was found. Install Python 3 with pip (apt install python3-pip), or uv: https://docs.astral.sh/uv" >&2; \
	exit 1

# The stamp does not count if the environment is broken, or if TORCH or PYTHON asks for a change.
ifneq ($(shell '$(BIN)/python' $(SETUP) --check 2>/dev/null),current)
.PHONY: $(STAMP)
endif

demo: setup  ## run the whole pipeline, from captioned pictures to a trained model and its samples
	$(BIN)/nextscale demo --home "$(HOME_DIR)"

ui: setup  ## show data, thresholds, trainings and the asset graph in a browser, on localhost only
	$(BIN)/nextscale up --home "$(HOME_DIR)"

PYTEST := PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q --dist loadfile --no-loadscope-reorder \
  $(addprefix --part=,$(PART)) $(if $(DURATIONS),--junitxml='$(DURATIONS)' --durations=20)

test: setup  ## run the quick tests, which need no browser and no network; PART=name: only that part, see CONTRIBUTING.md
	$(PYTEST) --numprocesses 2 -m quick --timeout 900

test-integration: setup  ## run the tests that use Ray, a browser or published models, and other slow ones; takes PART, and PART=core for those that CI runs
	$(PYTEST) --numprocesses 2 -m integration --timeout 900

chaos: setup  ## test kills, injected faults and the tutorials; takes PART, and PART=core for those that CI runs
	@# These tests often wait, so a third process keeps two cores busy.
	$(PYTEST) --numprocesses 3 -m chaos

test-all: test test-integration chaos  ## run all three tiers

gpu-test: setup  ## check your GPU against the CPU, and time it beside transformers; ARGS='--only PART': see docs/reference/gpus.md
	$(BIN)/python -m bench.gpu.gpu_test $(ARGS)

cluster-test: setup  ## run a recipe on several hosts that fail; needs Linux, root, iproute2, PostgreSQL, rclone and Slurm
	$(BIN)/python -m pytest -q --capture=no -m cluster tests/cluster

deploy-test: setup  ## run what infra/deploy describes, without a container engine; see docs/reference/deployment.md#kubernetes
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
	$(UV) pip compile --quiet pyproject.toml --all-extras --universal --python-version 3.14 \
	  --generate-hashes --no-emit-index-url --no-annotate --no-header --output-file requirements.lock

record-release: setup  ## at a release: record what later versions must keep; see CONTRIBUTING.md
	for script in fingerprints interface resolved_recipes make_home; do \
	  PYTHONPATH="$(CURDIR):$(CURDIR)/tests" $(BIN)/python tests/releases/$$script.py || exit 1; done
