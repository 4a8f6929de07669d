# Everything a person or a CI does here. `make help` lists it; each target sets up what it needs.

# VENV=DIR uses your own environment, which is then left as it is.
VENV ?= .venv
PYTHON ?= python3
# The number of processes that run tests. Each collects all tests, so there are no more than two cores need: the quick
# tests fill a core, and those with servers also wait.
test: WORKERS ?= 2
test-slow: WORKERS ?= 3
# SKIPS=FILE fails on each skipped test that the file does not list, and prints what the test files cost.
SKIPS ?=
ARGS ?=
TAG ?= 3.0.0
TRAINERS ?= 6
VALIDATORS ?=
# The name of the kind cluster, or of minikube's profile.
CLUSTER ?= flobc
# minikube has less than half of kind's memory, so it gets its own values and plan. Only `up` and `load` ask the cluster.
IS_MINIKUBE = $(shell kubectl get nodes --selector minikube.k8s.io/name --output name 2>/dev/null)
VALUES ?= $(if $(IS_MINIKUBE),k8s/values-minikube.yaml,k8s/values-kind.yaml)
PLAN ?= $(if $(IS_MINIKUBE),examples/load/minikube.yaml,examples/load/release.yaml)
FLOWER_VENV ?= .venv-flower
BIN := $(VENV)/bin
# Targets for users need only FLoBC. The others need the tools for tests and checks too.
USER_READY := $(if $(filter .venv,$(VENV)),.venv/.ready-user)
READY := $(if $(filter .venv,$(VENV)),.venv/.ready)
CHART_ROLES := ledger explorer validator trainer
ROLES ?= $(CHART_ROLES) site
IMAGES := $(foreach role,$(CHART_ROLES),flobc-$(role):$(TAG))
LOCKS := $(patsubst %,requirements/%.txt,uv lock torch)

.PHONY: help setup demo run kafka test test-slow test-base test-lowest test-flower test-gpu test-machines test-newest soak zoo e2e-cluster e2e-kind e2e-minikube release-check version cluster-tools check bench proto docs vectors stored site charts dashboards images kind-up minikube-up up scale load down kind-down minikube-down lock clean
.DEFAULT_GOAL := help

help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  make %-15s %s\n", $$1, $$2}' $(firstword $(MAKEFILE_LIST))
	@echo "  ARGS=\"...\" is handed to the command of demo, run, kafka, test, test-slow, test-flower, soak and bench"

SETUP = command -v $(PYTHON) >/dev/null || { echo "FLoBC needs Python 3.14 or newer, and there is no $(PYTHON) here: install it (for example with: uv python install 3.14) and try again." >&2; exit 1; }; $(PYTHON) tools/setup.py

setup: ## make or repair all of .venv (the other targets set up what they need)
	@$(SETUP)

# Let Python compile the modules that the demo imports, and keep the result. Compiling all packages takes minutes.
.venv/.ready-user demo: export PYTHONDONTWRITEBYTECODE :=

.venv/.ready-user: $(LOCKS) pyproject.toml
	@$(SETUP) --user

.venv/.ready: .venv/.ready-user
	@$(SETUP)

demo: $(USER_READY) ## federated learning on the digits data set, on this machine
	@$(BIN)/flobc run --task digits $(ARGS)
	@printf '%s\n' "" "What to try next:" \
	  "  watch attackers in a browser   $(BIN)/flobc run --task digits --web --attack sign_flip:factor=3@0.2" \
	  "  train on your own table        $(BIN)/flobc run --data FILE.csv --label COLUMN" \
	  "  run it on Kubernetes           make kind-up up" \
	  "  learn what all this means      $(BIN)/flobc docs first-steps" >&2

run: $(USER_READY) ## flobc run with your own options: make run ARGS="--help"
	@$(BIN)/flobc run $(ARGS)

kafka: $(USER_READY) ## a real Kafka for development, until Ctrl-C; make kafka ARGS="--port 9092"
	@$(BIN)/flobc ops kafka --dir build/kafka $(ARGS)

# One thread per library call, because the tests' processes already fill the cores. Bytecode is always cached: tests
# start hundreds of processes, and each would compile FLoBC again.
PYTEST_OPTIONS = $(if $(SKIPS),--allowed-skips=$(SKIPS) --costs=build/costs/$@.tsv) $(ARGS)
PYTEST = PYTHONDONTWRITEBYTECODE= OMP_NUM_THREADS=1 $(BIN)/python -m pytest

# worksteal gives each process whole files, so fixtures are built once, and no process idles at the end.
test: $(READY) ## the quick tests, about 5 minutes on 2 cores: make test ARGS="tests/unit -x"
	@$(PYTEST) -n $(WORKERS) --dist worksteal -m "not slow" --hypothesis-profile quick $(PYTEST_OPTIONS)

# loadfile starts the servers of a file once.
test-slow: $(READY) ## the other tests that CI runs, and all properties with more random examples
	@$(PYTEST) -n $(WORKERS) --dist loadfile --no-loadscope-reorder -m "slow or hypothesis" $(PYTEST_OPTIONS)

test-base: $(READY) ## build the wheel and use it in an empty folder; ARGS="--out dist" keeps it
	@$(BIN)/python -m tools.check_base $(ARGS)

.venv-lowest/.ready: $(READY) pyproject.toml
	@$(BIN)/python -m tools.setup_lowest

# pytest also finds the plug-ins of .venv, but the lowest huggingface_hub lacks the module of its plug-in.
test-lowest: export PYTEST_ADDOPTS += -p no:huggingface_hub
# Older versions depend on other packages than the locked ones, so they say nothing about the lock file.
test-lowest: export PYTEST_ADDOPTS += --deselect tests/unit/test_images.py::test_every_package_of_an_image_is_locked
test-lowest: .venv-lowest/.ready ## the quick tests, with the lowest versions that pyproject.toml allows
	@$(MAKE) --no-print-directory test VENV=.venv-lowest

$(FLOWER_VENV)/.ready: $(READY) requirements/flower.txt
	@$(BIN)/python -m tools.setup_flower $(FLOWER_VENV)

# The list of allowed skips is empty: this environment exists so that these tests run.
test-flower: $(FLOWER_VENV)/.ready ## the tests of Flower apps, in a separate environment
	@OMP_NUM_THREADS=1 $(FLOWER_VENV)/bin/python -m pytest --allowed-skips=/dev/null tests/unit/learning/frameworks/test_flower.py $(ARGS)

test-gpu: $(READY) ## the tests that need a GPU; VENV=DIR names an environment whose torch has CUDA
	@$(BIN)/python -c "import sys, torch; torch.cuda.is_available() or sys.exit('The torch of $(VENV) finds no GPU; name an environment with CUDA: make test-gpu VENV=DIR')"
	@$(PYTEST) -m gpu $(PYTEST_OPTIONS)

.venv-arm/.ready: $(READY)
	@$(BIN)/python -m tools.setup_arm

test-machines: .venv-arm/.ready .venv-lowest/.ready ## one chain on an emulated Arm, and across the versions of libraries
	@$(PYTEST) -o faulthandler_timeout=3600 -m machines tests/integration/test_other_machines.py $(PYTEST_OPTIONS)

test-newest: $(READY) ## whether FLoBC installs beside the newest releases of other libraries
	@$(PYTEST) -m newest tests/unit/test_installation.py $(PYTEST_OPTIONS)

soak: $(READY) ## the long forms of the fault tests and tutorials, for hours; FILES=... chooses test files
	@FLOBC_TEST_COLD=1 $(PYTEST) -s -o faulthandler_timeout=10800 -m soak $(or $(FILES),tests/e2e tests/integration tests/property) $(PYTEST_OPTIONS)

zoo: $(READY) ## train every model of docs/reference/tested-models.md; installs their libraries
	@$(BIN)/uv pip install -q --python $(BIN)/python -c requirements/lock.txt -c requirements/torch.txt -r tests/zoo/requirements.txt
	@$(PYTEST) -s -o faulthandler_timeout=10800 -m zoo tests/zoo $(PYTEST_OPTIONS)

e2e-cluster: $(READY) ## releases on the cluster of KUBECONFIG, or on a node started here (docs/development/test-cluster.md)
	@$(PYTEST) -s -o faulthandler_timeout=1800 -m cluster $(or $(FILES),tests/cluster) $(PYTEST_OPTIONS)

# It has its own cluster and kubeconfig, so it leaves those of kind-up alone. No test may be skipped.
e2e-kind: export KUBECONFIG = $(CURDIR)/build/e2e-kind.kubeconfig
e2e-kind: $(READY) ## the first install and skaffold, on a new kind cluster with the real images
	@command -v skaffold >/dev/null || { echo "make e2e-kind needs skaffold, and there is none on the PATH: install it and try again." >&2; exit 1; }
	@mkdir -p build
	@trap 'kind delete cluster --name flobc-e2e; rm -f "$$KUBECONFIG"' EXIT; trap 'exit 130' INT TERM; \
	$(MAKE) --no-print-directory images ROLES="$(CHART_ROLES)" ARGS= && \
	$(MAKE) --no-print-directory kind-up CLUSTER=flobc-e2e && \
	$(MAKE) --no-print-directory e2e-cluster SKIPS=/dev/null FILES="$(patsubst %,tests/cluster/test_%.py,original_images first_install skaffold)"

e2e-minikube: export KUBECONFIG = $(CURDIR)/build/e2e-minikube.kubeconfig
e2e-minikube: $(READY) ## the guide's commands for minikube, on a new cluster with the real images
	@mkdir -p build
	@trap 'minikube delete --profile flobc-e2e; rm -f "$$KUBECONFIG"' EXIT; trap 'exit 130' INT TERM; \
	$(MAKE) --no-print-directory images ROLES="$(CHART_ROLES)" ARGS= && \
	MINIKUBE_MEMORY=3072 $(MAKE) --no-print-directory minikube-up CLUSTER=flobc-e2e && \
	$(MAKE) --no-print-directory e2e-cluster SKIPS=/dev/null FILES=tests/cluster/test_minikube.py

release-check: $(READY) ## every check that exists; resumes after the parts that have passed; PARTS="soak zoo" chooses
	@$(BIN)/python -m tools.release_check $(PARTS)

version: $(READY) ## set the version everywhere: make version VERSION=3.0.0
	@$(BIN)/python -m tools.version "$(VERSION)"

cluster-tools: $(READY) ## install the programs of that node with micromamba, and compile Prometheus 3 with Go
	@PYTHONPATH=. $(BIN)/python -m tests.support.cluster.binaries

check: $(READY) ## style, types, import rule, spelling, hosts and paths, generated code
	@$(BIN)/ruff check
	@$(BIN)/ruff format --check
	@$(BIN)/mypy
	@$(BIN)/lint-imports --no-logo
	@$(BIN)/codespell
	@$(BIN)/python tools/check_text.py
	@$(BIN)/buf lint
	@$(BIN)/buf format --diff --exit-code
	@$(BIN)/python -m tools.generate_proto --check
	@$(BIN)/python -m tools.docs --check
	@$(BIN)/python -m tools.site

bench: $(READY) ## list the benchmarks, or run one: make bench ARGS="speed --quick"
	@$(BIN)/python -m bench $(ARGS)

proto: $(READY) ## generate the gRPC code from proto/
	@$(BIN)/python -m tools.generate_proto

docs: $(READY) ## what docs show of the code: diagrams and tables
	@$(BIN)/python -m tools.docs

vectors: docs ## the layouts in spec/, and the vectors of masks, studies and the results page
	@$(BIN)/python -m tests.vectors.make_studies

stored: docs ## all stored chains, files and vectors of a protocol version that no release has yet
	$(BIN)/python -m tests.chains.make_chains --all
	$(BIN)/python -m tests.releases.files
	$(BIN)/python -m tests.vectors.make_encoding
	$(BIN)/python -m tests.vectors.make_studies

site: $(READY) ## the documentation as a web site, in build/site
	@$(BIN)/python -m tools.site

charts: $(READY) ## what is made from charts/: its descriptions and k8s/rendered
	@$(BIN)/python -m tools.charts

dashboards: $(READY) ## Grafana's dashboards, made by tools/dashboards
	@$(BIN)/python -m tools.dashboards

# With Docker's containerd store, kind load can fail on an image that has attestations.
images: ## the services' images, in the Docker engine here: make images TAG=mine
	@for role in $(ROLES); do BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build -f services/Dockerfile --target $$role -t flobc-$$role:$(TAG) $(ARGS) . || exit 1; done

# What both kinds of cluster need. The target's name begins with the program's.
define prepare_cluster
@for program in docker $(@:-up=) kubectl helm; do command -v $$program >/dev/null || { echo "make $@ needs $$program, and there is none on the PATH: install it and try again." >&2; exit 1; }; done
@docker info >/dev/null 2>&1 || { echo "make $@ needs a running Docker engine, and docker info fails: start Docker, or get the right to use it, and try again." >&2; exit 1; }
$(1)
@docker image inspect $(IMAGES) >/dev/null 2>&1 || $(MAKE) --no-print-directory images ROLES="$(CHART_ROLES)" ARGS=
endef

define check_kind
@kind version | awk -F '[ v.]+' '$$2 == 0 && $$3 < 33 {print "make $@ needs kind 0.33 or newer, because under NetworkPolicies the network of an older one stalls: upgrade it and try again."; exit 1}' >&2
@docker info --format '{{.MemTotal}}' | awk '$$1 < 6 * 2^30 {printf "Docker has %.1f GiB of memory, so some pods may not start; give it 8 GiB.\n", $$1 / 2^30}' >&2
endef

kind-up: ## a Kubernetes cluster in Docker, with the images in it; builds missing images
	$(call prepare_cluster,$(check_kind))
	@if kind get clusters | grep -qx $(CLUSTER); then kind export kubeconfig --name $(CLUSTER); else kind create cluster --name $(CLUSTER) --config k8s/kind.yaml --wait 5m; fi
	@kind load docker-image --name $(CLUSTER) $(IMAGES)

minikube-up: ## the same with minikube, in its default size
	$(call prepare_cluster)
	@minikube start --profile $(CLUSTER)
	@sh k8s/prepare-minikube.sh $(CLUSTER) $(IMAGES)

up: ## install or upgrade the chart in the cluster that kubectl speaks to, and wait for the first block
	@kubectl apply -f k8s/namespace.yaml
	@helm upgrade --install flobc charts/flobc -n flobc -f $(VALUES) --set scaling=external,monitoring.bundled.enabled=true,image.tag=$(TAG) $(ARGS)
	@sh k8s/wait.sh

scale: $(USER_READY) ## another ratio there, while the chain trains: make scale TRAINERS=6 VALIDATORS=2
	@$(BIN)/flobc ops scale --trainers $(TRAINERS) $(if $(VALIDATORS),--validators $(VALIDATORS)) -n flobc --release flobc --chart charts/flobc $(ARGS)

load: $(USER_READY) ## measure it by a plan: make load PLAN=examples/load/release.yaml
	@$(BIN)/flobc ops load-test $(PLAN) --out .bench/load -n flobc --release flobc --chart charts/flobc $(ARGS)

down: ## uninstall it; keys, chain and volumes stay
	@helm uninstall flobc -n flobc

kind-down: ## delete the kind cluster, and the chain with it
	@kind delete cluster --name $(CLUSTER)

minikube-down: ## delete minikube's cluster, and the chain with it
	@minikube delete --profile $(CLUSTER)

lock: $(READY) ## resolve the dependencies again: make lock ARGS="--upgrade"
	@PATH="$(BIN):$$PATH" $(BIN)/python tools/lock.py $(ARGS)

clean: ## remove .venv, .bench and caches
	rm -rf .venv .venv.old .venv-flower .venv-lowest .bench build *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
