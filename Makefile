# Two commands on a fresh machine: `make demo` and `make test`. Both need Python 3.15 or later, nothing else.
# docs/internals/contributing.md describes `make check`, `make test-systems`, `make soak` and `make test-all`.
# `make compile` compiles the data path in the working tree, for an editable installation.
# `make bench` times each feature beside a floor or a peer (docs/internals/benchmarks.md).
# `make docs` builds the manual into site/.
# `make upgrade-tools` raises the exact versions that the tests run with (tools/constraints.txt).
PYTHON ?= python3
MINUTES ?= 30
VENV := .venv
BIN := $(VENV)/bin
SEAWEEDFS := .tox/seaweedfs
ICEBERG_JARS := .tox/iceberg-jars
SPARK_JAVA := .tox/spark-java
# For the targets that should not wait for the C compiler.
INTERPRETED := OTTLA_INTERPRETED=1 OTTLA_REQUIRE_COMPILED=0
# uv installs no bytecode, so each process would compile all that it imports.
unexport PYTHONDONTWRITEBYTECODE
# Otherwise uv would download a Python that is not installed.
export UV_PYTHON_DOWNLOADS ?= never
# uv does not read pip's settings, which may name a company's index.
PIP_INDEX := $(or $(PIP_INDEX_URL),$(shell $(PYTHON) -m pip config get global.index-url 2>/dev/null))
ifneq ($(PIP_INDEX),)
export UV_DEFAULT_INDEX ?= $(PIP_INDEX)
endif

# The parts of test-all. .github/workflows/nightly.yml has a job for each.
PARTS := test-nightly test-covered test-delayed test-clients test-bugs test-faults test-postgres

.PHONY: bench build-cache check check-console format-console ci ci-background clients compile demo docs soak test test-systems test-all $(PARTS) upgrade-tools clean

demo: $(VENV)/installed
	$(BIN)/python -m ottla.cli.demo

compile:
	$(if $(VIRTUAL_ENV),python,$(BIN)/python) tools/compile_data_path.py

docs: $(BIN)/tox
	$(BIN)/tox run -e docs

bench: $(BIN)/tox
	$(BIN)/tox run -e bench -- --runs $(or $(RUNS),1) '$(ONLY)'

check: $(BIN)/tox
	$(INTERPRETED) $(BIN)/tox run -e checks

# These two need Node.js. Biome does not format templates, in which most of the console is written.
CONSOLE := $(wildcard broker/http/console/*.js broker/http/console/*.css)
PRETTIER := npx --yes prettier@3.10.3 --config tools/console/prettier.json --log-level warn
BIOME := npx --yes @biomejs/biome@2.6.13

check-console:
	@$(PRETTIER) --check $(CONSOLE)
	@$(BIOME) lint --config-path tools/console/biome.json --error-on-warnings $(CONSOLE)

format-console:
	@$(PRETTIER) --write $(CONSOLE)

test: $(BIN)/tox
	$(INTERPRETED) $(BIN)/tox run -e tests

# Outside of tox, which would hide the settings of npm, Maven and Go from their installation.
CLIENTS := .tox/tests/bin/python -m tests.compatibility $(if $(CLIENTS_DIR),--clients $(CLIENTS_DIR))

# Most of these tests wait for half of their time, so there are more workers than cores.
test-systems: $(BIN)/tox
	$(BIN)/tox run -e tests -- -n 6 --failures-at-once -m "smoke or slow or real_system"
	$(CLIENTS) --ci --processes 5

# What .ci/run runs. The checks, and what test-systems must build, get the CPU time that `make test` leaves.
ci: $(BIN)/tox
	$(MAKE) --jobs --output-sync test ci-background
	$(MAKE) test-systems

ci-background:
	nice -n 19 $(MAKE) --jobs --output-sync check check-console build-cache clients

# Fills the cache of object files, from which later installations only link.
build-cache: $(BIN)/uv
	OTTLA_REQUIRE_COMPILED=$(or $(OTTLA_REQUIRE_COMPILED),$(OTTLA_REQUIRE_ALL),0) \
		$(BIN)/uv build --quiet --wheel --python $(BIN)/python --out-dir .tox/build-cache

clients: $(BIN)/python
	$(BIN)/python -m tests.compatibility.install $(CLIENTS_DIR)

# One workload compares the compiled form with the interpreted one. Only a run that may skip nothing waits for it.
soak: $(BIN)/tox
	$(BIN)/tox run -e soak --notest
	$(if $(filter-out 0,$(OTTLA_REQUIRE_ALL)),.tox/soak/bin/python tools/compile_data_path.py)
	.tox/soak/bin/python -m tests.soak --minutes $(MINUTES) $(ONLY)

# Each part runs even if another has failed.
test-all:
	$(MAKE) --keep-going check docs $(PARTS)

test-nightly test-covered: export PATH := $(PATH):$(abspath $(SEAWEEDFS))/bin

test-nightly: $(BIN)/tox $(SEAWEEDFS)/bin/weed $(ICEBERG_JARS)
	OTTLA_ICEBERG_JARS="$(abspath $(ICEBERG_JARS))" JAVA_HOME="$(abspath $(SPARK_JAVA))/lib/jvm" $(BIN)/tox run -e nightly

test-covered: $(BIN)/tox $(SEAWEEDFS)/bin/weed
	$(BIN)/tox run -e covered

test-bugs test-faults: test-%: $(BIN)/tox
	$(BIN)/tox run -e $*

test-delayed: $(BIN)/tox
	$(BIN)/tox run -e tests -- -n 3 --dist loadfile --failures-at-once --delay-metadata -m "not real_system"

test-clients: $(BIN)/tox
	$(BIN)/tox run -e tests --notest
	$(CLIENTS) --no-page

# The oldest and the newest supported PostgreSQL. The other parts use that of the system.
# The server does not run as root, so it is installed where every user can read it.
test-postgres: $(BIN)/tox
	set -e; for version in 14 18; do \
		prefix=$${TMPDIR:-/tmp}/ottla-postgresql-$$version; \
		[ -x $$prefix/bin/postgres ] || micromamba create --yes --quiet --prefix $$prefix --channel conda-forge postgresql=$$version; \
		OTTLA_POSTGRES=$$prefix $(BIN)/tox run -e tests -- -n 3 -m "real_system and not nightly" tests/connect/connectors/postgres \
			tests/connect/connectors/tables tests/connect/connectors/outbox; \
	done

# A real S3 server. Without micromamba, its tests use a `weed` in the PATH, or are skipped with its name.
$(SEAWEEDFS)/bin/weed:
	-micromamba create --yes --quiet --prefix "$(abspath $(SEAWEEDFS))" --channel conda-forge seaweedfs=4.18

# Iceberg's Java REST catalog, and its runtime for Spark. Without Maven or micromamba, their tests are skipped.
# That runtime is for Spark 4.1, which does not run on Java 25. Only Spark reads JAVA_HOME; the other tests use the PATH.
$(ICEBERG_JARS): tests/connect/spark/pom.xml
	rm -rf $@ $@.new $(SPARK_JAVA)
	-micromamba create --yes --quiet --prefix "$(abspath $(SPARK_JAVA))" --channel conda-forge openjdk=21 \
		&& mvn -q -f $< -DoutputDirectory="$(abspath $@).new" && mv $@.new $@

$(BIN)/python:
	$(PYTHON) -m venv $(VENV)

$(BIN)/tox: | $(BIN)/uv
	$(BIN)/uv pip install --quiet --python $(BIN)/python --constraint tools/constraints.txt tox tox-uv

$(BIN)/uv: | $(BIN)/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint tools/constraints.txt uv

COMPILE := $(BIN)/uv pip compile --quiet --universal --python-version 3.15 --no-header --no-annotate --upgrade setup.cfg
upgrade-tools: | $(BIN)/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --upgrade uv
	$(COMPILE) --extra test --extra dev --output-file tools/constraints.txt
	git diff --stat tools/constraints.txt

# Installed again whenever a source file is newer than the last installation.
SOURCES := setup.py setup.cfg pyproject.toml $(shell find common objects log wire protocol raft broker backup client cli streams connect mirror schemas -name '*.py')
$(VENV)/installed: $(SOURCES) | $(BIN)/uv
	$(INTERPRETED) $(BIN)/uv pip install --quiet --python $(BIN)/python --reinstall-package ottla .
	touch $@

clean:
	rm -rf $(VENV) .tox build common/_extensions dist site *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -not -path './.git/*' -prune -exec rm -rf {} +
