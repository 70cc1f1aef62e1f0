# Flotilla. `make playground` starts a real cluster, `make test` proves it works; `make help` lists the rest.
# Everything is built in one profile (release) into one target directory outside the checkout, so that it is compiled once.

SHELL := /bin/bash
.DEFAULT_GOAL := help

CACHE ?= $(HOME)/.cache/flotilla
export CARGO_TARGET_DIR ?= $(CACHE)/target
# Debian's ccache puts compilers of the same name here; where it is not installed this changes nothing.
export PATH := /usr/lib/ccache:$(PATH)

# On Linux, scripts/rocksdb compiles RocksDB in a fraction of the time that the crate takes, and the crate links the result.
# With ROCKSDB_LIB_DIR in the environment, the library in that directory is linked instead.
ifeq ($(shell uname -s)$(filter-out $(CACHE)/rocksdb,$(ROCKSDB_LIB_DIR)),Linux)
export ROCKSDB_LIB_DIR := $(CACHE)/rocksdb
export ROCKSDB_STATIC := 1
BUILD_ROCKSDB := scripts/rocksdb $(ROCKSDB_LIB_DIR)
endif

# Always the whole workspace: with `-p` of a library alone, cargo selects other features of shared crates and compiles them again.
CARGO_BUILD := cargo build --release --workspace
CARGO_TEST := cargo test --release --workspace
# With OPTIMIZED=1, the targets that depend on `build` use the binary of scripts/optimize. Cargo's tests never do.
ifeq ($(OPTIMIZED),1)
FLOTILLA := $(CACHE)/optimized/flotilla
BUILD_FLOTILLA := CACHE=$(CACHE) scripts/optimize $(CACHE)/optimized
else
FLOTILLA := $(CARGO_TARGET_DIR)/release/flotilla
BUILD_FLOTILLA := $(CARGO_BUILD) --bin flotilla
endif
# `check` and `sim` rebuild quickly, and share only the libraries with the other targets. With QUICK=0 they share everything.
QUICK ?= 1
ifeq ($(QUICK),1)
EDIT_CARGO := RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/scripts/rustc-quick CARGO_INCREMENTAL=1 \
	CARGO_BUILD_BUILD_DIR=$(CARGO_TARGET_DIR) CARGO_TARGET_DIR=$(CACHE)/quick cargo
SIM := $(CACHE)/quick/release/sim
else
EDIT_CARGO := cargo
SIM := $(CARGO_TARGET_DIR)/release/sim
endif
# The stages, the simulator and `check` use the in-memory engine. Once the binary is built, they reuse its libraries. Until then
# they select only what they need, and compile no RocksDB.
BUILT := $(wildcard $(FLOTILLA))
DEPS_IF_BUILT := $(if $(BUILT),deps)
STAGE_PACKAGES := $(if $(BUILT),--workspace,-p flotilla-tests)
STAGE_TEST := cargo test --release $(STAGE_PACKAGES)
# The workspaces of the peers share a target directory; see tests/support/peer-features.
PEER_CARGO := CARGO_TARGET_DIR=$(CACHE)/peers cargo
# The scripts under tests/ find the binary and their cache through these variables.
TEST_ENV := FLOTILLA_BIN=$(FLOTILLA) CACHE=$(CACHE)
# With these in their place, each playground of a test can be reached only through one forwarded port.
BEHIND_PORT_ENV := FLOTILLA_BIN=$(CURDIR)/tests/support/behind-port BIN_BEHIND_PORT=$(FLOTILLA) CACHE=$(CACHE)

STORES ?= 3
SCHEDULERS ?= 1
# Not empty: this number of nodes, in place of the stores and schedulers.
NODES ?=
# Empty: 2379 for the scheduler and 20160 on for the stores, or free ones where those are taken.
PORT ?=
DATA ?= $(CURDIR)/target/playground$(if $(NODES),-nodes)

##@ Build and run

# Lists the targets whose comment begins with two signs, and the names of the longer runs.
.PHONY: help
help:
	@awk -F ':.*## ' '/^##@ / {printf "%s%s\n", gap, substr($$0, 5); gap = "\n"} /^## / {printf "%18s%s\n", "", substr($$0, 4)} \
		/^[a-z0-9-]+:.*## / {printf "  %-15s %s\n", $$1, $$2} /^release-check:/ {printf "%18s%s\n", "", "$(RELEASE_CHECKS)"}' \
		$(MAKEFILE_LIST) | fmt -s -w 100

.PHONY: deps
deps: ## installs or names what the build needs, and compiles RocksDB
	@scripts/deps
	@$(BUILD_ROCKSDB)

.PHONY: build
build: deps ## the one binary, flotilla; OPTIMIZED=1 takes long, and builds a faster one
	$(BUILD_FLOTILLA)
	@echo "built $(FLOTILLA)"

PREFIX ?= /usr/local
.PHONY: install
install: build ## copies the binary to PREFIX=/usr/local
	install -D -m 755 $(FLOTILLA) $(DESTDIR)$(PREFIX)/bin/flotilla

.PHONY: package
package: build ## a Debian package and an archive, in target/package
	FLOTILLA_BIN=$(FLOTILLA) scripts/package target/package

.PHONY: dist
dist: build ## those, and the clients for Python and TypeScript, in target/dist
	FLOTILLA_BIN=$(FLOTILLA) scripts/dist target/dist

# It also takes REGIONS=n and REGION_MAX_SIZE=1MiB.
.PHONY: playground
playground: build ## a cluster of child processes: NODES=3, or STORES=3 SCHEDULERS=1; PORT=n DATA=dir
	$(FLOTILLA) playground $(if $(NODES),--nodes $(NODES),--stores $(STORES) --schedulers $(SCHEDULERS)) --data-dir $(DATA) \
		$(addprefix --port ,$(PORT)) $(addprefix --regions ,$(REGIONS)) $(addprefix --region-max-size ,$(REGION_MAX_SIZE))

##@ Before a change lands

# $(call parts,JOBS,TARGETS) runs the targets in their order, so many at a time, and prints the time of each. They do not
# repeat `deps` and `build`, which must have run if they are needed.
parts = @$(MAKE) --no-print-directory --keep-going -j$(1) $(addprefix timed/,$(2))
# Without MAKEFLAGS, cargo uses all cores and not only the jobs of make.
timed/%:
	@TIMEFORMAT='make $* took %0R s, and %0U + %0S s of processor time'; \
		time MAKEFLAGS= $(MAKE) --no-print-directory --assume-old=deps --assume-old=build $*

# Stored clusters call the ports that they once had, and a node of another test that has such a port stops. So they run
# while no other cluster does, which in `verify` is before `test`.
STORED_DATA ?= stored-data
verify: export STORED_DATA :=

.PHONY: test verify
test: planted-apply deps ## units, stages, real processes, simulator seeds and the data of earlier releases
	$(call parts,2,workspace-tests-build system-tools)
	$(call parts,1,$(STORED_DATA) test-support)
	$(call parts,2,workspace-tests some-seeds)

# Downloads run beside the compiler. Most tests wait more than they compute, so they run side by side, the longest first.
# Those of etcd's API run many clusters at once, and leave no processor for others.
verify: planted-apply deps ## all that must pass: `lint`, `test`, and the folders below without long parts
	$(call parts,1,lint)
	$(call parts,2,workspace-tests-build test-tools peers-build)
	$(call parts,1,stored-data)
	$(call parts,3,test test-clients-api test-packaging test-backups test-clients-juicefs test-monitoring go-and-java \
		test-clients-rust test-clients-examples test-interop-raft-rs test-bench)
	$(call parts,1,etcd-short)

.PHONY: workspace-tests-build workspace-tests system-tools test-tools peers-build published-client-build go-and-java some-seeds stored-data etcd-short
workspace-tests-build: deps
	$(CARGO_TEST) --no-run
# The tests of real processes wait much of their time.
workspace-tests: deps
	RUST_TEST_THREADS=$$(($$(getconf _NPROCESSORS_ONLN) + 1)) $(CARGO_TEST)
	$(TEST_ENV) cargo test --release -p flotilla -p flotilla-client --doc
system-tools:
	@scripts/test-deps
test-tools: system-tools
	@CACHE=$(CACHE) tests/clients/examples/run --prepare
	@CACHE=$(CACHE) tests/clients/run --prepare
	@CACHE=$(CACHE) tests/clients/api/run --prepare
	@CACHE=$(CACHE) tests/packaging/run --prepare
	@CACHE=$(CACHE) tests/clients/etcd/run --prepare
peers-build: published-client-build
	cd tests/interop/raft-rs && nice env $(PEER_CARGO) test --no-run
published-client-build:
	cd tests/clients/rust && nice env $(PEER_CARGO) test --no-run
# Both languages share one cluster and its faults.
go-and-java: build
	$(TEST_ENV) tests/clients/run
some-seeds:
	$(CARGO_TARGET_DIR)/release/sim --seeds 60
stored-data: build
	$(TEST_ENV) tests/upgrade/run StoredData
etcd-short: build
	$(TEST_ENV) tests/clients/etcd/run --short

.PHONY: rust-examples
RUST_EXAMPLES_ENV := RUST_EXAMPLES="$(CARGO_TARGET_DIR)/release/examples/with_flotilla_client $(CACHE)/peers/debug/examples/with_tikv_client"
rust-examples: build
	$(CARGO_BUILD) --example with_flotilla_client
	cd tests/clients/rust && $(PEER_CARGO) build --example with_tikv_client

.PHONY: planted-apply planted-compile
planted-apply:
	@tests/planted/run --check
planted-compile: deps
	tests/planted/run --compile-in $(CACHE)/planted

.PHONY: lint lint-rust lint-others
lint: deps ## format, clippy and rustdoc; Python, shell, Go, Java, TypeScript and C++
	cargo fmt --all --check
	scripts/check-manifests
	$(call parts,2,lint-rust lint-others)
lint-others:
	CACHE=$(CACHE) scripts/lint
lint-rust: deps
	cargo clippy --release --workspace --all-targets -- -D warnings
	@# Headers are for readers of the code, so they may link to private items.
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --release --workspace --no-deps --document-private-items

.PHONY: check
check: $(DEPS_IF_BUILT) ## lints and tests of one crate, without compiling RocksDB: CRATE=raft
	@test -n "$(CRATE_DIR)" || { echo "which crate? make check CRATE=raft"; exit 2; }
	cargo clippy -p $(PACKAGE) --no-default-features --all-targets -- -D warnings
ifeq ($(BUILT),)
	cargo test -p $(PACKAGE) --no-default-features
else ifeq ($(CRATE),flotilla)
	$(EDIT_CARGO) test --release -p flotilla
else
	@# With the binary's package, cargo selects the features that are built. That package has no library, so none of its tests run.
	$(EDIT_CARGO) test --release -p flotilla -p $(PACKAGE) --lib $(addprefix --test ,$(CRATE_TESTS))
	$(TEST_ENV) $(EDIT_CARGO) test --release -p flotilla -p $(PACKAGE) --doc
endif
# `raft` and `flotilla-raft` both name the package; the binary is called `flotilla`.
CRATE_NAME = $(patsubst flotilla-%,%,$(CRATE))
PACKAGE = $(if $(filter flotilla,$(CRATE)),flotilla,flotilla-$(CRATE_NAME))
CRATE_DIR = $(dir $(wildcard $(foreach parent,. proto src src/support src/tools tests,$(addprefix $(parent)/,$(CRATE_NAME:=/Cargo.toml)))))
CRATE_TESTS = $(basename $(notdir $(subst /main.rs,,$(wildcard $(CRATE_DIR)tests/*.rs $(CRATE_DIR)tests/*/main.rs))))

.PHONY: fix
fix: deps ## formats, and applies the lints' suggestions
	cargo fmt --all
	cargo clippy --release --workspace --all-targets --fix --allow-dirty
	CACHE=$(CACHE) scripts/lint --fix

.PHONY: golden
golden: deps ## rewrites the golden scripts' expected output; review the diff
	UPDATE_GOLDENFILES=1 $(CARGO_TEST) --test core --test engines

.PHONY: sim
SEEDS ?= 50
sim: $(DEPS_IF_BUILT) ## the simulator: SEEDS=n runs that many, SEED=n TRACE=1 shows one; SCENARIO=name
	$(EDIT_CARGO) build --release $(STAGE_PACKAGES) --bin sim
ifdef SEED
	$(SIM) --seed $(SEED) $(if $(TRACE),--trace) $(if $(SCENARIO),--scenario $(SCENARIO))
else
	$(SIM) --seeds $(SEEDS) $(if $(SCENARIO),--scenario $(SCENARIO))
endif

.PHONY: planted
planted: deps ## the tests must find every bug in tests/planted; BUG=Name tries one
	tests/planted/run --build-in $(CACHE)/planted $(BUG)

##@ Tests by folder: test-NAME runs tests/NAME

.PHONY: test-stages test-processes test-fuzz test-support
test-stages: $(DEPS_IF_BUILT) ## all stages of the course, kept seeds, and the rules of style
	$(STAGE_TEST) --test stages
test-processes: deps ## the binary as real processes, killed, paused and restarted under load
	$(CARGO_TEST) --test processes
test-fuzz: deps ## parsers and services, with the kept inputs and some generated ones
	$(CARGO_TEST) --test generated
test-support: ## that no suite passes in CI without its programs
	python3 -B -m unittest discover -s tests/support

.PHONY: test-clients test-clients-api test-clients-rust test-clients-go test-clients-java test-clients-examples test-clients-juicefs test-clients-etcd
test-clients: test-clients-api test-clients-rust go-and-java test-clients-examples test-clients-juicefs test-clients-etcd ## real clients; one of them: test-clients-api|rust|go|java|examples|juicefs|etcd
# Flotilla's clients for Python, Go and TypeScript, from their packages.
test-clients-api: build
	$(TEST_ENV) tests/clients/api/run
# The published tikv-client crate against a playground.
test-clients-rust: build
	cd tests/clients/rust && $(TEST_ENV) $(PEER_CARGO) test
# Programs on client-go: their calls, and a bank under splits and kills, with TLS.
test-clients-go: build
	$(TEST_ENV) tests/clients/run go
# The same on client-java.
test-clients-java: build
	$(TEST_ENV) tests/clients/run java
# The programs of docs/use/connect.md in Python, Go, Java and Rust, against a playground.
test-clients-examples: rust-examples
	$(RUST_EXAMPLES_ENV) $(TEST_ENV) tests/clients/examples/run
# JuiceFS, which embeds client-go, mounted on a playground for three minutes.
test-clients-juicefs: build
	$(TEST_ENV) tests/clients/juicefs/run
# etcd's API: etcdctl, etcd's Go client, Kubernetes' storage tests, and its API server under kills.
test-clients-etcd: build
	$(TEST_ENV) tests/clients/etcd/run

.PHONY: test-interop test-interop-raft-rs test-interop-protobuf
test-interop: test-interop-raft-rs test-interop-protobuf ## other implementations; one of them: test-interop-raft-rs|protobuf
# One Raft group of our nodes and raft-rs 0.7 nodes.
test-interop-raft-rs:
	cd tests/interop/raft-rs && $(PEER_CARGO) test
# Every message beside the types of another generator.
test-interop-protobuf:
	cd tests/interop/protobuf && $(PEER_CARGO) test

.PHONY: test-packaging test-monitoring test-backups test-s3-vendors test-bench
test-packaging: build ## as root: packages, units, containers and the README's commands on clean hosts
	$(TEST_ENV) tests/packaging/run test_packages test_large_machine test_readme test_image test_compose test_pods test_three_machines test_version
test-monitoring: build ## the status page in Chromium; metrics and dashboard in Prometheus
	$(TEST_ENV) python3 -B -m unittest discover -v -s tests/monitoring
# CASES=drill_of_nodes runs one case.
test-backups: build ## backups in a real S3 server under faults, and the drill of losing everything
	$(TEST_ENV) tests/backups/run $(CASES)
# The same in MinIO and Ceph, with versioning and Object Lock; it installs both, Ceph only as root.
test-s3-vendors: build
	$(TEST_ENV) tests/backups/run --server=minio $(CASES)
	$(TEST_ENV) tests/backups/run --server=ceph $(CASES)
test-bench: build ## very short runs of the benchmark, its arithmetic, and that each call is timed
	$(TEST_ENV) python3 -B -m unittest discover -s tests/bench

##@ Stages of the TinyKV course

STAGES := project1 project2 project2a project2aa project2ab project2ac project2b project2c \
	project3 project3a project3b project3c project4 project4a project4b project4c
.PHONY: $(STAGES)
$(STAGES): $(DEPS_IF_BUILT)
project1: ## a standalone key-value service
	$(STAGE_TEST) --test stages project1
project2: project2a project2b project2c ## Raft: project2a (project2aa, project2ab, project2ac), project2b, project2c
# Stage 2a: the consensus core and RawNode.
project2a:
	$(STAGE_TEST) --test stages project2a
# Its first part: leader election.
project2aa:
	$(STAGE_TEST) --test stages project2a::aa::
# Its second part: log replication.
project2ab:
	$(STAGE_TEST) --test stages project2a::ab::
# Its third part: the interface between a node and its driver.
project2ac:
	$(STAGE_TEST) --test stages project2a::ac::
# Stage 2b: the replicated store.
project2b:
	$(STAGE_TEST) --test stages project2b
# Stage 2c: log compaction and snapshots.
project2c:
	$(STAGE_TEST) --test stages project2c
project3: project3a project3b project3c ## membership, splits and the scheduler: project3a, project3b, project3c
# Stage 3a: membership changes and leader transfer in the consensus core.
project3a:
	$(STAGE_TEST) --test stages project3a
# Stage 3b: membership changes, transfers and splits in the store.
project3b:
	$(STAGE_TEST) --test stages project3b
# Stage 3c: the scheduler.
project3c:
	$(STAGE_TEST) --test stages project3c
project4: project4a project4b project4c ## transactions: project4a, project4b, project4c
# Stage 4a: the records of a transaction.
project4a:
	$(STAGE_TEST) --test stages project4a
# Stage 4b: get, prewrite, commit.
project4b:
	$(STAGE_TEST) --test stages project4b
# Stage 4c: rollback, status checks, resolving, scans.
project4c:
	$(STAGE_TEST) --test stages project4c

##@ Releases

RELEASE_CHECKS := test-upgrade test-interop-protobuf planted-compile planted many-seeds \
	crash power-cuts backups-long test-s3-vendors test-large etcd-long etcd-suite forwarded-port real-input juicefs-aged kubernetes-api cargo-install \
	test-kubernetes fuzz-services fuzz
.PHONY: release-check
release-check: build ## as root, for hours: all that `verify` leaves out, which is these targets:
	@failed=; \
	for check in $(RELEASE_CHECKS); do \
		echo "release-check: $$check"; \
		$(MAKE) --no-print-directory timed/$$check || failed+=" $$check"; \
	done; \
	if [ -n "$$failed" ]; then echo "release-check: FAILED:$$failed" >&2; exit 1; fi; \
	echo "release-check: no check has failed"

.PHONY: release-data
release-data: deps ## after a release: writes the data directories that `test` opens from then on
	CACHE=$(CACHE) tests/upgrade/run --write-data

.PHONY: many-seeds
# So many seeds of the simulator that each fault must meet each operation.
many-seeds:
	$(MAKE) --no-print-directory sim SEEDS=1000 QUICK=0

.PHONY: test-upgrade
# From the binary of the previous release to this one and back, under a checked load: CASES="-k nodes" REGIONS=3000
test-upgrade: build
	$(TEST_ENV) REGIONS=$(REGIONS) tests/upgrade/run $(CASES)

.PHONY: test-large
# As root: backups, a watch, growth and repair with 5 GB in small regions, beside a tenth of that: OPTIONS="--gigabytes
# 2"
test-large: build
	$(TEST_ENV) tests/large/run $(OPTIONS)

.PHONY: test-kubernetes
# As root: the manual's commands in a real Kubernetes, under a checked load: CASES=nodes or CASES=separate
test-kubernetes: build
	$(TEST_ENV) tests/kubernetes/run $(CASES)

FUZZ_SECONDS ?= 3600
.PHONY: fuzz
# The parsers under libFuzzer, side by side: FUZZ_SECONDS=n TARGETS="keys load"
fuzz:
	@# Cargo does not see the coverage counters that the wrapper adds, so other builds must not share this directory.
	cd tests/fuzz/libfuzzer && CARGO_TARGET_DIR=$(CACHE)/libfuzzer cargo build
	tests/fuzz/libfuzzer/run $(CACHE)/libfuzzer/debug/flotilla-libfuzzer $(CACHE)/fuzz $(FUZZ_SECONDS) $(TARGETS)

.PHONY: fuzz-services
# Generated messages: 10 million to a store in process, 100 000 each to a store and a scheduler over TCP.
fuzz-services: deps
	FLOTILLA_FUZZ_MESSAGES=10000000 $(CARGO_TEST) --test generated -- --nocapture in_process
	FLOTILLA_FUZZ_MESSAGES=100000 $(CARGO_TEST) --test generated -- --nocapture on_the_wire

CYCLES ?= 50
.PHONY: crash
# kill -9 among real processes and their clients, CYCLES=n times, while regions split, merge and move
crash: deps
	FLOTILLA_CRASH_CYCLES=$(CYCLES) FLOTILLA_STORM_CYCLES=$(CYCLES) FLOTILLA_BANK_CYCLES=$(CYCLES) \
		$(CARGO_TEST) --test processes -- crash:: storm:: bank::

CUTS ?= 200
.PHONY: power-cuts
# As root: the file systems of a cluster under load lose power, CUTS=n times
power-cuts: deps
	FLOTILLA_POWER_CUTS=$(CUTS) $(CARGO_TEST) --test processes -- --nocapture power_cuts

.PHONY: backups-long etcd-long etcd-suite forwarded-port real-input juicefs-aged kubernetes-api cargo-install
# The tests of backups in S3 with outages of three minutes.
backups-long: build
	$(TEST_ENV) tests/backups/run --long $(CASES)
# The tests of etcd's API with longer histories, 1 GB to etcd and back, directories of etcd 3.4 to 3.7, Patroni, and 10
# 000 objects in Kubernetes.
etcd-long: build
	$(TEST_ENV) tests/clients/etcd/run --long Etcdctl Storage ApiServer GoClient Releases Kubeadm Patroni
# As root: etcd's own tests, with the binary in the place of etcd.
etcd-suite: build
	$(TEST_ENV) tests/clients/etcd/run --long Suite
# As root: the tests of TiKV's clients and of access rules, through one forwarded port.
forwarded-port: rust-examples
	$(RUST_EXAMPLES_ENV) $(BEHIND_PORT_ENV) tests/clients/examples/run Examples
	BIN_BEHIND_PORT=$(FLOTILLA) $(CARGO_TEST) --test processes -- access::
	$(BEHIND_PORT_ENV) tests/clients/run
	cd tests/clients/rust && $(BEHIND_PORT_ENV) $(PEER_CARGO) test
# Debian's package index splits and spreads over five stores, beside published clients and a kill.
real-input: build
	cd tests/clients/rust && FLOTILLA_BIN=$(FLOTILLA) $(PEER_CARGO) test --test real_input -- --nocapture
# JuiceFS creates files as fast after they were removed and collected: FILES=50000
juicefs-aged: build
	$(TEST_ENV) tests/clients/juicefs/run --aged $(FILES)
# As root: Kubernetes' API server and controllers accept the manifests.
kubernetes-api: build
	$(TEST_ENV) tests/packaging/run test_kubernetes_api
# As root, on a clean host: `cargo install --git` of the last commit, without RocksDB.
cargo-install:
	CACHE=$(CACHE) tests/packaging/run test_cargo_install

##@ Benchmarks

.PHONY: bench bench-api bench-calls bench-raft
bench: build ## both of the next two, beside etcd or another build: OPTIONS="--against ./flotilla-old"
	@$(TEST_ENV) tests/bench/run $(OPTIONS)
bench-api: build ## the rates of many callers: OPTIONS="--rows load/keys/put-64,load/keys/get-64"
	@$(TEST_ENV) tests/bench/run --suite loads $(OPTIONS)
bench-calls: build ## the time of each call of the APIs and of the command line: OPTIONS="--headline"
	@$(TEST_ENV) tests/bench/run --suite calls $(OPTIONS)
bench-raft: ## processor time for each entry of the Raft core, beside raft-rs
	cd tests/interop/raft-rs && $(PEER_CARGO) bench --features criterion
