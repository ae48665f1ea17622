# `make demo` and `make test` work on a fresh machine with Rust: they install what else is missing.
# Both, and .ci/run, use the same build profile.

SHELL := /bin/bash
export CARGO_TERM_COLOR ?= auto

.PHONY: demo tour build release check test compat lint supply sbom verify fix doc fault-injection sim model soak kills takeover specs patroni-files \
  settings durable promises deaths jepsen jepsen-fault-injection fuzz perf idle commit-latency proxy-throughput restores backup-speed pg-16 pg-18

demo: build ## start a local cluster of three PostgreSQL servers; Ctrl-C stops it
	./target/debug/howdah demo $(ARGS)

tour: build ## run the demo with five faults, and measure the outages
	./target/debug/howdah demo --tour $(ARGS)

build:
	@tools/needs build postgres
	cargo build --locked -p howdah-cli

# The tests that run on PostgreSQL 16 and 18 as well: those of howdah-postgres and howdah-guard, and some that create a
# cluster or let it recover from a failure.
CORE := package(howdah-postgres) & binary(server) | package(howdah-guard) & binary(guard) | \
  package(howdah-tests) & (test(a_crash_of_postgresql) | test(the_death_of_the_leaders_node) | \
  test(a_switchover_loses_nothing) | test(whose_wal_is_gone_is_copied) | test(scram_and_roles) | test(permanent_slots))

# Switches off one safety rule after another; the simulation or the model checker must notice. Needs a build of its own.
FAULT_INJECTION := cargo nextest run --locked -p howdah-core -p howdah-model \
  --features howdah-core/fault-injection,howdah-model/fault-injection --test fault_injection --test rules

fault-injection: ## switch off one safety rule after another; simulation or model checker must notice
	$(FAULT_INJECTION)

# The simulation runs few seeds here; `make sim` runs many.
check: ## lints, unit tests, golden scripts and a short simulation, for use while editing
	@tools/needs build nextest
	tools/wording
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	HOWDAH_SIM_SEED=0-20 cargo nextest run --locked --lib --bins -p howdah-core -p howdah-config -p howdah-backup -p howdah-agent -p howdah-cli -p howdah-consensus \
	  -p howdah-guard -p howdah-pki -p howdah-postgres -p howdah-proxy -p howdah-rpc -p howdah-testkit
	HOWDAH_SIM_SEED=0-20 cargo nextest run --locked -p howdah-core

# All tests are built first, with the features of the whole workspace: `cargo build -p howdah-cli` selects fewer features
# of some dependencies, and would compile nearly everything twice.
test: pg-16 pg-18 ## run all tests; PG=16 or PG=18: on that version only
	@tools/needs build postgres nextest backups
	cargo nextest run --locked --workspace --tests --no-run
	cargo build --locked -p howdah-test-shim
ifdef PG
	HOWDAH_TEST_PG=$(PG) tools/with-test-root cargo nextest run --locked --workspace --tests
else
	$(COMPAT)
	HOWDAH_TEST_PG=16 tools/with-test-root cargo nextest run --locked --workspace --tests -E '$(CORE)'
	HOWDAH_TEST_PG=18 tools/with-test-root cargo nextest run --locked --workspace --tests -E '$(CORE)'
	tools/with-test-root cargo nextest run --locked --workspace --tests
	$(FAULT_INJECTION)
endif

define COMPAT
@tools/needs compat
tests/compat/run $(PARTS)
endef

compat: build ## compatibility with the interface and the stored data of earlier versions; PARTS selects some checks
	$(COMPAT)

lint: ## run rustfmt, clippy, rustdoc and shellcheck, and check the terms of the glossary
	@tools/needs shellcheck
	shellcheck --severity=warning tools/needs crates/backup/src/scripts/*.sh
	tools/wording
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --document-private-items

supply: ## check the dependencies: bans, licences, sources, advisories (deny.toml)
	tools/supply

sbom: ## write the software bill of materials: target/sbom/howdah.cdx.json (CycloneDX)
	tools/sbom

verify: lint supply sbom test

fix:
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty

doc:
	cargo doc --workspace --no-deps --open

release:
	@tools/needs build postgres
	cargo build --locked --release -p howdah-cli

perf: release ## check the time limits with the release build; run it alone on the machine
	HOWDAH_TEST_PROFILE=release tools/with-test-root \
	  cargo run --locked -p howdah-tests --example perf -- $${RUNS:-10}
	HOWDAH_TEST_PROFILE=release tools/with-test-root \
	  cargo run --locked -p howdah-tests --example busy -- $${RUNS:-10}

idle: release ## measure what an idle cluster costs, beside etcd and Patroni if they are installed; ten minutes each
	cargo bench --locked -p howdah-benches --bench idle

commit-latency: release ## measure the latency of commits in quorum mode, beside PostgreSQL alone
	cargo bench --locked -p howdah-benches --bench commit

proxy-throughput: release ## compare the proxy with HAProxy and PgBouncer, which it installs
	@tools/needs haproxy pgbouncer
	cargo bench --locked -p howdah-benches --bench proxy

backup-speed: release ## measure backup, restore, archiving and switchover, beside pg_basebackup
	@tools/needs backups
	HOWDAH_TEST_PROFILE=release tools/with-test-root cargo bench --locked -p howdah-benches --bench backup

model: ## explore the states of a lease, then let two things go wrong during an event, for MINUTES (60)
	cargo run --release --locked -p howdah-model --example model

sim: ## run the simulation in each replication mode; SEEDS (100000), FROM (0)
	HOWDAH_SIM_SEED=$${FROM:-0}-$$(( $${FROM:-0} + $${SEEDS:-100000} )) \
	  cargo nextest run --release --locked -p howdah-core --no-capture -E 'binary(closed_loop)'

kills: build ## kill random processes of a cluster; SEED, COUNT (200)
	COUNT=$${COUNT:-200} tools/with-test-root cargo nextest run --locked -p howdah-tests --no-capture -E 'test(/^kills::/)'

restores: build ## write through FAULTS (10) changes of leader, then restore to RESTORES (20) random moments; SEED
	@tools/needs backups
	FAULTS=$${FAULTS:-10} RESTORES=$${RESTORES:-20} tools/with-test-root \
	  cargo nextest run --locked -p howdah-tests --profile long --no-capture -E 'test(/restores_to_random_moments/)'

takeover: release ## take over a cluster of Patroni and hand it back, while clients write
	@tools/needs patroni
	HOWDAH_TEST_PROFILE=release tools/with-test-root cargo run --locked -p howdah-tests --example takeover

specs: build ## run the scenarios in tests/specs; SPECS selects some files
	tools/with-test-root cargo run --locked -p howdah-tests --example specs -- $(SPECS)

patroni-files: build ## start a cluster with each of the FILES, and compare the servers with it
	tools/with-test-root cargo run --locked -p howdah-tests --example patroni_files -- $(abspath $(FILES))

settings: build ## change random settings of a running cluster, ten at a time; SEED, COUNT (200)
	COUNT=$${COUNT:-200} tools/with-test-root cargo nextest run --locked -p howdah-tests --profile long --no-capture \
	  -E 'test(/random_settings/)'

jepsen: build ## chaos test: inject faults for MINUTES (10), check the clients' histories; MODE, SEED, ROUNDS, THROUGH=proxy, AGAINST=patroni|postgres
	@tools/needs backups
	cargo build --locked -p howdah-test-shim
	@[ "$(AGAINST)" != patroni ] || tools/needs patroni
	JEPSEN_PATRONI=$${JEPSEN_PATRONI:-/var/tmp/howdah-patroni/bin/patroni} \
	  tools/with-test-root cargo run --locked -p howdah-jepsen -- run $(ARGS)

jepsen-fault-injection: ## switch off guard, promise, synced store and barrier; chaos test or simulation must notice; MINUTES (10)
	tools/jepsen-fault-injection $${MINUTES:-10}

durable: build ## inject faults with synchronous replication and check every write; MINUTES (60), MODE, SEED
	MINUTES=$${MINUTES:-60} tools/with-test-root \
	  cargo nextest run --locked --profile long -p howdah-tests --no-capture -E 'test(/^durable::/)'

promises: ## run one schedule with and without promises, RUNS (10) times each, to show what they prevent
	cargo build --locked -p howdah-cli --features fault-injection --target-dir target/fault-injection
	HOWDAH_TEST_PROFILE=fault-injection/debug tools/with-test-root \
	  cargo run --locked -p howdah-tests --example promises -- $${RUNS:-10}

fuzz: ## fuzz each parser of external data for CPU_SECONDS (600); TARGETS selects some
	tools/fuzz $${CPU_SECONDS:-600} $(TARGETS)

deaths: ## end an agent at each step of a change of leader; POINT selects one
	cargo build --locked -p howdah-cli --features fault-injection --target-dir target/fault-injection
	HOWDAH_TEST_PROFILE=fault-injection/debug tools/with-test-root \
	  cargo run --locked -p howdah-tests --example deaths

soak: ## write a million lease renewals; the store must not grow without bound
	cargo run --locked -p howdah-consensus --example soak -- $${COUNT:-1000000}

pg-16 pg-18:
	@tools/needs $@
