# `make demo` and `make test` work on a fresh machine with Rust. Each target lists what else it needs, and installs it.

SHELL := /bin/bash
export CARGO_TERM_COLOR ?= auto
export PATH := $(CURDIR)/target/tools/bin:$(PATH)

.PHONY: help demo tour build release image images dist docs check test test-deploy compat lint supply perf compare idle jepsen takeover long

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.* ## /\1\t/p' Makefile | expand -t 13

demo: build ## start a local cluster of three PostgreSQL servers; Ctrl-C stops it
	./target/debug/howdah demo $(ARGS)

tour: build ## run the demo with five faults, and measure the outages
	./target/debug/howdah demo --tour $(ARGS)

build: ## build target/debug/howdah
	@tools/needs build postgres
	@tools/build program

release: ## build target/release/howdah
	@tools/needs build
	cargo build --locked --release -p howdah-cli
	tools/no-test-switches target/release/howdah

image: release ## build the container image howdah:PG; PG (17), PG_OLD, BASE (debian:trixie-slim), IMAGE
	tools/image target/release/howdah

# The image of each version, as a file for `docker load`.
images: release
	mkdir -p target/images
	set -eo pipefail; for major in $(or $(PG),$$(tools/versions)); do \
	  exact=$$(PG=$$major IMAGE=howdah:$$major tools/image target/release/howdah | tail -n 1); \
	  docker save howdah:$$major $$exact | gzip >target/images/howdah-$$major-$$(uname -m).tar.gz; \
	done
	cd target/images && sha256sum *.tar.gz >SHA256SUMS

dist: ## build the archive, the .deb and the .rpm in target/dist
	@tools/needs build dist cyclonedx
	$(MAKE) release
	tools/sbom
	rm -rf target/dist
	tools/dist target/release/howdah target/dist target/sbom/howdah.cdx.json

docs: ## build the manual and the book for contributors, in target/book
	@tools/docs

check: ## run lints, unit tests, golden scripts and a short simulation, for use while editing
	@tools/needs build nextest
	tools/wording
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo nextest run --locked --all-features --lib --test core -E 'not test(/^fault_injection::/)'
	cargo nextest run --locked -p howdah-repository-tests

test: ## run the basic tests, or those of any tier with TESTS in their names; PG: the version of PostgreSQL; LONG=1: TESTS as in CI
	@HOWDAH_TEST_PG=$(PG) $(if $(and $(TESTS),$(LONG)),HOWDAH_TEST_LONG=1) tools/test $(if $(TESTS),selected $(TESTS),basic)

test-deploy: ## test Kubernetes, the Compose files, the packages, all upgrades, all versions of PostgreSQL, and further clusters
	@tools/test deploy

compat: build ## check the compatibility with earlier versions; PARTS selects some checks
	@tools/needs compat pgbackrest
	tests/compat/run $(PARTS)

# The lints use no features, so that they compile the code of a release, which the tests do not.
# With --examples, rustdoc selects the same features of the dependencies as clippy, and can use its results.
lint: ## run rustfmt, clippy, rustdoc, shellcheck and the linters of other languages, and check the terms of the glossary
	@tools/needs build shellcheck javascript pools actionlint mdbook
	actionlint
	tools/docs
	tests/pools/lint
	NODE_PATH=/usr/share/nodejs:/usr/lib/nodejs eslint --format unix crates/api/src/ui/ui.js
	tsc --noEmit --strict --allowJs --checkJs --target es2017 crates/api/src/ui/ui.js
	git grep -nE '^#!.*[/ ](ba)?sh$$' | sed -n 's/:1:.*//p' | xargs shellcheck --severity=warning
	tools/wording
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --lib --bins --examples --no-deps --document-private-items

supply: ## check the dependencies (deny.toml), including security advisories
	tools/supply

perf: ## check the limits of outages, on an idle machine; RUNS (10), BINARY (the release build)
	@tools/long perf

compare: ## measure outages beside Patroni and pg_auto_failover, as root on an idle machine; RUNS (5), BINARY
	@tools/long compare

idle: ## measure an idle cluster beside etcd and Patroni; IDLE_SECONDS (600), BINARY
	@tools/long idle

jepsen: ## run the chaos test; MINUTES (10), MODE, SEED, ROUNDS, THROUGH=proxy, AGAINST=postgres
	@tools/long jepsen $(ARGS)

takeover: ## take over a cluster of Patroni and hand it back, while clients write; as root
	@tools/long takeover

long: ## start the long test or benchmark RUN; without RUN, list them
	@tools/long $(RUN)
