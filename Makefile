# One place for every command that a developer or CI runs; `make help-all` lists them.
#
# Everything is built with the release profile, lints and tests included: another profile would
# compile all libraries again. The build goes to the cache directory, so that it outlives a
# checkout and is shared by all of them.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/kvorum
CARGO_TARGET_DIR ?= $(CACHE)/target
export CARGO_TARGET_DIR
KVORUM := $(CARGO_TARGET_DIR)/release/kvorum
# RocksDB is compiled by scripts/rocksdb, in a quarter of the time that its crate takes.
export ROCKSDB_LIB_DIR := $(shell scripts/rocksdb --where)

# hash, lsm, btree or all.
ENGINE ?= hash
# Units of Redis's suite, such as "unit/type/string unit/expire"; empty for all that apply.
UNITS ?=
FUZZ_SECONDS ?= 600
RANDOM_SECONDS ?= 1800
CRASH_ROUNDS ?= 50
POWER_ROUNDS ?= 100
FAULT_ROUNDS ?= 200
MEMBER_ROUNDS ?= 300
SLOT_ROUNDS ?= 300
COMMANDS ?= 10000000
CLUSTER_COMMANDS ?= 200000
TRANSACTION_ROUNDS ?= 300
# More nodes than replicas, and a delay on the bus.
WIDE := --nodes 6 --bus-delay-ms 0.5
SIMULATIONS ?= 500
SOAK_MINUTES ?= 60
PREFIX ?= $(or $(CARGO_HOME),$(HOME)/.cargo)
PORT ?= 6379
# The number of shards of `make run-cluster`; empty for the cluster's own choice.
SHARDS ?=
# More arguments for the tool that a target runs, for example
#   make bench ARGS="--only hash --commands SET,GET --pipelines 16"
ARGS ?=

# The commits of the releases from which tests upgrade, oldest first.
RELEASES := 12815b5 e482f425 99a7d003 ef2a18c1 0d8e9393
LAST_RELEASE_BIN := $(CACHE)/releases/$(lastword $(RELEASES))/kvorum
# Test programs use the Python that scripts/setup has chosen, because the system's `python3` may be too old.
PYTEST := PATH="$(CACHE)/python-tools/bin:$$PATH" pytest
# Most tests wait more than they compute, but seven workers keep two cores busy.
# tests/scheduling.py decides how many of them run a test.
WORKERS ?= $(if $(filter 1 2,$(shell nproc)),7,8)
QUEUE := $(PYTEST) --numprocesses $(WORKERS)
SYSTEM_TESTS := tests/system tests/s3 tests/kvrocks tests/test_listed_programs.py

MENU := run run-cluster build install test test-rest check dev lint docs redis-tests faults bench dist help-all
# Prints each target that matches the pattern $(1), with the text after its ##.
describe = sed -nE "s/^($(1)):[^\#]*\#\# (.*)/\1\t\2/p" Makefile | \
	while IFS=$$'\t' read -r name does; do printf 'make %-22s%s\n' "$$name" "$$does"; done

.PHONY: help help-all
help: ## list the main targets
	@for target in $(MENU); do $(call describe,$$target); done
help-all: ## list all targets, including the long tests and the other benchmarks
	@$(call describe,[a-z0-9-]+)

.PHONY: setup setup-build setup-test setup-fuzz
setup: ## install all tools and peers that tests, lints and benchmarks need
	@scripts/setup all
setup-build setup-test setup-fuzz:
	@scripts/setup $(@:setup-%=%)

.PHONY: build
# The library comes first, because RocksDB can compile beside it.
build: setup-build ## build the server
	@[ -e $(KVORUM) ] || echo "compiling kvorum and its libraries: about 16 minutes on two cores"
	@scripts/cargo build --lib --release --locked
	@scripts/cargo build --release --locked --bin kvorum

.PHONY: install
install: build ## put the program into PREFIX/bin (~/.cargo)
	install -D $(KVORUM) $(PREFIX)/bin/kvorum

.PHONY: dist
dist: export CODEGEN_UNITS := 1
dist: $(if $(filter no,$(PROFILED)),build,setup) ## build a tarball and a Debian package in dist/ (PROFILED=no: sooner, but slower)
ifeq ($(PROFILED),no)
	scripts/dist $(KVORUM) dist
else
	scripts/build-profiled $(KVORUM)-profiled
	scripts/dist $(KVORUM)-profiled dist
endif

.PHONY: check
check: setup-build ## find errors without making a program: the quickest answer
	scripts/cargo check --config profile.release.package.kvorum.incremental=true --release --locked --all-targets

.PHONY: run
run: build ## start a standalone server on port 6379 (PORT=)
	exec $(KVORUM) server --config configs/standalone.toml --port $(PORT) $(ARGS)

.PHONY: run-cluster
run-cluster: build ## start a cluster of three nodes on ports 7001 to 7003 (SHARDS=)
	SHARDS=$(SHARDS) exec scripts/run-cluster $(KVORUM) $(ARGS)

.PHONY: test test-rest test-all
test: setup-test build ## the quick suite: Rust tests, and system tests with failovers, splits and restores
	$(QUEUE) tests -m quick $(ARGS)
test-rest: setup build ## what CI runs after `make test`: lints, and all other system tests except the slow ones
	$(QUEUE) tests -m "not quick and not slow" $(ARGS)
test-all: setup build ## both of these in one queue
	$(QUEUE) tests -m "not slow" $(ARGS)

.PHONY: dev
dev: setup-test ## the system tests whose name contains TEST, on an incremental, unoptimised build (TEST=name)
	@[ -n "$(TEST)" ] || { echo "usage: make dev TEST=name" >&2; exit 2; }
	scripts/cargo-tests build --release --locked --bin kvorum
	KVORUM_BIN=$(CARGO_TARGET_DIR)/tests/release/kvorum $(PYTEST) $(SYSTEM_TESTS) -k "$(TEST)" $(ARGS)

.PHONY: test-rust
test-rust: setup-build ## the Rust tests
	scripts/cargo-tests test --release --locked --no-fail-fast --tests $(ARGS)

.PHONY: test-system test-slow upgrade release-build
test-system: setup build ## the system tests, except the slow ones, on the release build (ARGS="-k NAME")
	$(QUEUE) $(SYSTEM_TESTS) -m "not slow" $(ARGS)
test-slow: setup build release-build ## the system tests that CI leaves out
	$(PYTEST) $(SYSTEM_TESTS) -m slow $(ARGS)
upgrade: setup build release-build ## upgrade a loaded cluster from the real binaries of the releases
	$(PYTEST) tests/system/test_upgrade.py $(ARGS)
release-build: setup-build
	for commit in $(RELEASES); do scripts/build-release $$commit $(CACHE)/releases/$$commit/kvorum; done

.PHONY: test-packages
test-packages: setup build ## install the .deb, the tarball, the crate and the Git repository, and run a server from each
	$(PYTEST) tests/system/test_packages.py $(ARGS)

.PHONY: test-s3
test-s3: setup build ## backups in a real S3 server, SeaweedFS; needs micromamba
	$(PYTEST) tests/s3 $(ARGS)

.PHONY: test-containers
test-containers: setup build ## the image, Compose, the chart on a kubelet, and the .deb under systemd; needs root and micromamba
	$(PYTEST) tests/containers $(ARGS)

.PHONY: test-console
test-console: setup build ## the web console in headless Chromium; needs chromium and chromedriver
	$(PYTEST) tests/system/test_console.py tests/system/test_console_browser.py $(ARGS)

# tests/test_build.py runs each of these parts.
.PHONY: lint lint-format lint-scripts lint-dependencies lint-clippy lint-rustdoc lint-fuzz
lint: setup lint-format lint-scripts lint-clippy lint-rustdoc lint-fuzz lint-dependencies ## rustfmt, ruff, mypy, shellcheck, clippy, rustdoc, fuzz targets, dependencies
lint-format:
	cargo fmt --check
lint-scripts:
	scripts/lint-scripts
lint-dependencies:
	scripts/check-dependencies
lint-clippy:
	scripts/cargo clippy --release --locked --all-targets --quiet -- -D warnings
lint-rustdoc:
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" scripts/cargo doc --release --locked --no-deps --lib --document-private-items --quiet
# Without debug information, like the server, so that both use the same compiled dependencies.
lint-fuzz:
	cargo check --manifest-path fuzz/Cargo.toml --config profile.release.debug=false --release --locked --quiet

.PHONY: redis-tests
redis-tests: setup build ## Redis's own test suite (ENGINE=hash|lsm|btree|all UNITS="unit/type/string …")
	redis-tests/run --strict --engine $(ENGINE) $(UNITS) $(ARGS)

.PHONY: clients
clients: setup build ## smoke tests with redis-py, ioredis and node-redis
	tests/clients/run --engine $(if $(filter all,$(ENGINE)),hash,$(ENGINE)) $(ARGS)

.PHONY: programs
programs: setup build ## BullMQ, Celery, RQ, Sidekiq, Django and others on clusters that lose a node
	tests/clients/programs --cluster $(ARGS)
	tests/clients/programs --cluster --shards 4 $(ARGS)
	tests/clients/programs --cluster --shards 4 --no-tag $(ARGS)
	tests/clients/programs --cluster --shards 4 --no-tag $(WIDE) $(ARGS)

.PHONY: lifecycle
lifecycle: setup build ## job queues and counters on every node, through stalls, restarts, leader kills, growth and lost sites
	tests/clients/lifecycle $(ARGS)
	tests/clients/lifecycle --shards 4 $(ARGS)
	tests/clients/lifecycle --sites --stages site_losses growth $(ARGS)

.PHONY: soak
soak: setup build ## queues, a cache, search and all engines, with a fault every minute; plots each node's resources (SOAK_MINUTES=60)
	tests/clients/soak --minutes $(SOAK_MINUTES) --plot $(CARGO_TARGET_DIR)/soak.svg $(ARGS)

.PHONY: crash
crash: setup build ## the long crash loop (CRASH_ROUNDS=50), power losses (POWER_ROUNDS=100, as root) and the full disk
	tests/crash/run --rounds $(CRASH_ROUNDS) --verbose $(ARGS)
	tests/power/losses --rounds $(POWER_ROUNDS)
	tests/power/losses --rounds $$((($(POWER_ROUNDS) + 2) / 3)) --policies always,changed --sync-ms 1
	tests/power/value_log --rounds $$((2 * $(POWER_ROUNDS)))
	tests/power/hand_overs --all
	tests/power/hand_overs --all --replicas 3
	tests/crash/disk_full --fsync everysec
	tests/crash/disk_full --fsync always
	tests/robustness/run --connections 10000 --load-seconds 60

.PHONY: cluster-tests
cluster-tests: setup build ## a cluster as users and operators meet it (ENGINE=hash|lsm|btree|all)
	tests/cluster/run --engines $(if $(filter all,$(ENGINE)),hash lsm btree,$(ENGINE)) $(ARGS)
	tests/cluster/membership
	tests/cluster/slots
	redis-tests/run --strict --cluster proxy
	redis-tests/run --strict --cluster redirect
	redis-tests/run --cluster plain

.PHONY: faults
faults: setup build ## long fault rounds with the linearizability checker (FAULT_ROUNDS=200)
	tests/faults/run --rounds $(FAULT_ROUNDS) $(ARGS)
	tests/faults/run --rounds $(FAULT_ROUNDS) --conditions $(ARGS)
	tests/faults/run --rounds $$((($(FAULT_ROUNDS) + 4) / 5)) --promises $(ARGS)
	tests/faults/run --rounds $$((($(FAULT_ROUNDS) + 2) / 3)) $(WIDE) $(ARGS)
	scripts/build-release $(lastword $(RELEASES)) $(LAST_RELEASE_BIN)
	tests/faults/run --rounds $$((($(FAULT_ROUNDS) + 9) / 10)) --conditions --upgrade-from $(LAST_RELEASE_BIN) $(ARGS)
	tests/scripts/replicas --long --rounds 3

.PHONY: faults-members
faults-members: setup build ## faults and fail points while nodes come and go (MEMBER_ROUNDS=300)
	tests/faults/members --rounds $(MEMBER_ROUNDS) $(ARGS)

.PHONY: faults-slots
faults-slots: setup build ## fail points while slots migrate (SLOT_ROUNDS=300), and three planted defects
	tests/faults/slots --rounds $(SLOT_ROUNDS) --jobs 5 $(ARGS)
	for defect in take-early take-back-on-timeout take-back-on-no; do tests/faults/slots --planted $$defect --rounds 20; done

.PHONY: faults-planted
faults-planted: setup ## show that the fault tests find six planted defects
	tests/faults/run --planted acknowledge --rounds 60 $(ARGS)
	tests/faults/run --planted read --rounds 60 $(ARGS)
	tests/faults/run --planted unconfirmed --rounds 60 $(ARGS)
	tests/faults/run --planted repeat --rounds 20 $(ARGS)
	tests/faults/run --planted no-fence --rounds 20 $(ARGS)
	tests/faults/run --planted resend --rounds 20 $(ARGS)

.PHONY: failover
failover: setup build ## kill and pause leaders: 50 rounds of kill -9, 100 of SIGSTOP
	tests/faults/failover kill --rounds 50 $(ARGS)
	tests/faults/failover pause --rounds 100 $(ARGS)

.PHONY: simulate
simulate: setup-build ## simulate raft groups under seeded faults (SIMULATIONS=500)
	KVORUM_SIMULATIONS=$(SIMULATIONS) scripts/cargo-tests test --release --locked --lib seeded_faults -- --nocapture $(ARGS)

.PHONY: bench bench-quick bench-search bench-transactions bench-shards bench-backup bench-planner bench-balance
# All published results come from the same program, built as a single codegen unit whatever the number of cores.
bench bench-scaling bench-search bench-transactions bench-shards bench-large: export CODEGEN_UNITS := 1
bench: setup $(if $(KVORUM_BIN),,build) ## throughput, CPU and memory beside Valkey, Redis and Kvrocks; writes the performance pages
	benches/compare/run.py $(ARGS)
bench-quick: setup $(if $(KVORUM_BIN),,build) ## three minutes on all engines and three nodes, beside an earlier build (ARGS="--before EARLIER_KVORUM")
	benches/compare/run.py --only quick $(ARGS)
bench-search: setup $(if $(KVORUM_BIN),,build) ## vectors beside VSIM, faiss and Kvrocks, and text beside FTS5 and tantivy; writes the pages in benches/search
	python3 -m venv $(CACHE)/search-bench
	$(CACHE)/search-bench/bin/pip install --quiet --requirement benches/search/requirements.txt
	OPENBLAS_NUM_THREADS=1 $(CACHE)/search-bench/bin/python benches/search/run.py $(ARGS)
	$(CACHE)/search-bench/bin/python benches/search/texts.py | tee benches/search/TEXTS.md
bench-transactions: setup build ## transactions across shards against their targets; writes benches/transactions/RESULTS.md
	scripts/cargo build --release --locked --example load
	benches/transactions/run.py $(ARGS) | tee benches/transactions/RESULTS.md
bench-shards: setup build ## ordered pipelines and long scripts on eight shards; writes benches/transactions/SHARDS.md
	benches/transactions/shards.py $(ARGS) | tee benches/transactions/SHARDS.md
bench-backup: setup build ## what backups cost in throughput, latency and memory
	benches/backup/run.py $(ARGS)
	benches/backup/run.py $(ARGS) --nodes 1 --only cost
bench-planner: setup-build ## the planner with up to 1,000 simulated nodes
	scripts/cargo run --release --locked --example planner_scale
bench-balance: setup-build ## the balance of up to 1,000 simulated nodes; draws balance.svg in the build directory
	scripts/cargo run --release --locked --example balance -- $(CARGO_TARGET_DIR)/balance.svg

# bench-NAME runs the script in benches/NAME, or in the folder that FOLDER_NAME gives.
BENCHMARKS := $(addprefix bench-,ageing cluster conditions extensions growth instructions large members scaling slots)
FOLDER_conditions := slow_machines
FOLDER_large := larger_than_memory
FOLDER_members := membership
.PHONY: $(BENCHMARKS)
$(BENCHMARKS): bench-%:
	benches/$(or $(FOLDER_$*),$*)/run.py $(ARGS)
bench-ageing: setup build ## resident memory under churn and after deletions, beside Redis
bench-cluster: setup build ## what a cluster costs, beside standalone and etcd
bench-conditions: setup $(if $(KVORUM_BIN),,build) ## hung and slow disks, distant nodes, full links and overload, beside etcd (ARGS=--quick)
bench-extensions: setup $(if $(KVORUM_BIN),,build) ## JSON and Bloom filters beside Kvrocks, and large values beside small ones
bench-growth: setup build ## cost per request with N and 10 N of keys, clients, keyspaces and more
bench-instructions: setup build ## instructions per GET, SET and forwarded SET (ARGS="--before EARLIER_KVORUM"); needs valgrind
bench-large: setup build ## the disk engines beside Kvrocks, with up to ten times more data than memory (root); writes benches/larger_than_memory/RESULTS.md
bench-members: setup build ## what growing, shrinking and repair cost
bench-scaling: setup $(if $(KVORUM_BIN),,build) ## growth of throughput from 3 to 12 nodes, beside Valkey Cluster; writes benches/scaling/RESULTS.md
bench-slots: setup build ## migrations of slots under load, and 1, 3 and 5 nodes

.PHONY: microbench
microbench: setup-build ## criterion benchmarks of single parts
	scripts/cargo bench --locked $(ARGS)

.PHONY: docs
docs: setup-build ## regenerate docs/reference/commands.md and docs/reference/settings.md from the tables in the code
	UPDATE_DOCS=1 scripts/cargo-tests test --release --locked --test integration docs::

.PHONY: hot-functions
hot-functions: setup build ## regenerate src/hot-functions.txt, by which the linker orders the code; needs valgrind
	scripts/list-hot-functions

.PHONY: differential
differential: setup build ## ten million random commands, half against Redis 8 and half against Valkey 9, on every engine (COMMANDS=)
	scripts/cargo-tests build --release --locked --example differential
	tests/differential/run --commands $(COMMANDS) $(ARGS)

.PHONY: differential-cluster faults-transactions
differential-cluster: setup build ## the same on three and on six nodes, with four shards and untagged keys (CLUSTER_COMMANDS=200000)
	scripts/cargo-tests build --release --locked --example differential
	tests/differential/run --cluster --commands $(CLUSTER_COMMANDS) $(ARGS)
	tests/differential/run --cluster $(WIDE) --commands $$(($(CLUSTER_COMMANDS) / 4)) $(ARGS)
faults-transactions: setup build ## transactions across shards under faults (TRANSACTION_ROUNDS=300), and planted defects
	KVORUM_ROUNDS=$(TRANSACTION_ROUNDS) $(PYTEST) tests/system/test_atomicity.py -s $(ARGS)

.PHONY: differential-kvrocks
KVROCKS_COMMANDS ?= 100000
differential-kvrocks: setup $(if $(KVORUM_BIN),,build) ## random JSON and Bloom filter commands against Kvrocks, on every engine (KVROCKS_COMMANDS=100000)
	KVORUM_SEED=$${KVORUM_SEED:-$$RANDOM} KVORUM_COMMANDS=$(KVROCKS_COMMANDS) $(PYTEST) tests/kvrocks -s $(ARGS)

.PHONY: faults-backup
BACKUP_MARKS ?= 100
faults-backup: setup build ## restore random marks of fault rounds into other shapes (BACKUP_MARKS=100)
	KVORUM_MARKS=$(BACKUP_MARKS) $(PYTEST) tests/system/test_backup_faults.py tests/system/test_backup_archive.py -s --timeout 1800 $(ARGS)

.PHONY: random
random: setup build ## every command with random arguments, on three engines side by side (RANDOM_SECONDS=1800)
	tests/robustness/random_commands --seconds $(RANDOM_SECONDS) $(ARGS)

.PHONY: fuzz
fuzz: setup-fuzz ## every fuzz target, FUZZ_SECONDS (600) each
	scripts/fuzz $(FUZZ_SECONDS)
