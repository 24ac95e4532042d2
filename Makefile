# Everything that a newcomer runs. `make demo` and `make test` do all their own set-up.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
export CARGO_TERM_COLOR ?= auto

# Debian installs nft and ip outside a normal user's PATH.
export PATH := $(PATH):/usr/sbin:/sbin

CARGO := cargo
DEMO_ARGS ?=
VM ?=
TEST ?=
ONLY ?=
SUITES ?= k3s apps ingress

# A command prefix with which root builds as the user who runs make: that user has the Rust toolchain, and owns target/.
ifneq ($(shell id -u),0)
AS_CALLER := setpriv --reuid=$(shell id -u) --regid=$(shell id -g) --init-groups env "HOME=$(HOME)"
endif

# Each Rust release adds lints, so warnings are errors only with the version that rust-toolchain.toml pins.
DENY_WARNINGS = $(shell grep -qF "\"$$(rustc --version | cut -d ' ' -f 2)\"" rust-toolchain.toml && echo -D warnings)

# Pinned tools are installed here on first use. scripts/lint/requirements.txt pins the Python linters.
TOOLS := target/tools
ACTIONLINT_VERSION := 1.7.12
CARGO_DENY_VERSION := 0.19.0
CARGO_MUTANTS_VERSION := 27.1.0
NEXTEST_VERSION := 0.9.132
ACTIONLINT := $(TOOLS)/actionlint-$(ACTIONLINT_VERSION)/actionlint
CARGO_DENY := $(TOOLS)/cargo-deny-$(CARGO_DENY_VERSION)/bin/cargo-deny
CARGO_MUTANTS := $(TOOLS)/cargo-mutants-$(CARGO_MUTANTS_VERSION)/bin/cargo-mutants
NEXTEST := $(TOOLS)/nextest-$(NEXTEST_VERSION)/bin/cargo-nextest
LINT_VENV := $(TOOLS)/lint-venv

.PHONY: help demo test sim mutants fuzz test-k3s test-apps test-ingress test-released build static dist dist-check lint lint-format vm clean toolchain deny ansible bench bench-bufferbloat bench-backup bench-disks bench-applications processors scale rules picture page
.PHONY: help-all download test-conformance test-real test-all test-rest build-node soak check test-notify messages test-slow install uninstall test-scripts test-k3s-release lint-scripts lint-fuzz lint-workflows doc advisories check-tag release

MAIN_TARGETS := demo install uninstall test check lint test-all test-real vm book dist clean help-all
list-targets = awk -F ':.*\#\# ' -v name=$(1) '$$1 ~ "^" name "$$" && NF > 1 { printf "  make %-18s %s\n", $$1, $$2 }' Makefile

help: ## List the main targets
	@for target in $(MAIN_TARGETS); do $(call list-targets,$$target); done

help-all: ## List all targets, including the benchmarks and each test suite
	@$(call list-targets,'[a-z0-9-]+')

demo: build-node ## Kubernetes in three homes on this machine; downloads k3s (uses sudo); DEMO_ARGS=--break also loses a home
	@scripts/as-root.sh scripts/demo.sh target/debug/hepto-node $(DEMO_ARGS)

# The build comes after sudo, so that no password prompt follows it.
run-tests = scripts/as-root.sh scripts/test.sh $(NEXTEST) $(1) "$(ONLY)" $(AS_CALLER)

test: toolchain $(NEXTEST) ## Crate tests, simulations, and whole nodes for the main job (uses sudo); ONLY=name selects tests
	@$(call run-tests,quick)

test-all: toolchain $(NEXTEST) $(if $(ONLY),,test-scripts lint) ## The lints, and make test with all whole nodes and seeds (uses sudo); ONLY=name selects tests
	@$(call run-tests,all)

test-rest: toolchain $(NEXTEST) $(if $(ONLY),,test-scripts lint) ## What make test-all adds to make test (uses sudo)
	@$(call run-tests,rest)

check: toolchain $(NEXTEST) $(if $(ONLY),,lint) ## The lints, and the unit tests and simulations that need no root
	@scripts/test.sh $(NEXTEST) unprivileged "$(ONLY)"

test-slow: toolchain $(NEXTEST) ## The tests that wait for real timers, and faults at every step of the volume operations (uses sudo)
	@scripts/toolchain.sh journalctl:systemd >/dev/null
	@$(call run-tests,slow)

$(NEXTEST): | toolchain
	@scripts/install-nextest.sh $(NEXTEST_VERSION) $(TOOLS)/nextest-$(NEXTEST_VERSION)

test-scripts: toolchain ## Test the setup, install, download and release scripts, with stubs (uses sudo; seconds)
	@scripts/toolchain.sh skopeo:skopeo >/dev/null
	scripts/as-root.sh python3 -B -m unittest discover --start-directory tests/scripts

sim: toolchain ## Simulate clusters from random seeds until one fails; TIME=10m limits the time after 2 minutes for volumes, SEED=… repeats a seed
	HEPTO_SIM_SEEDS=40 $(CARGO) test --workspace --locked --tests -- simulation::scenarios::
	HEPTO_SIM_TIME=2m HEPTO_SIM_SEED="$(SEED)" $(CARGO) test --workspace --locked --tests -- sim::chaos:: --nocapture
	HEPTO_SIM_TIME="$(TIME)" HEPTO_SIM_SEED="$(SEED)" $(CARGO) test --workspace --locked --test sim -- churn:: forged_statements:: outage:: model::membership --nocapture

mutants: toolchain $(CARGO_MUTANTS) ## Mutate the code that decides deletions, retention and fencing; ONLY=hepto-restic selects a crate
	HEPTO_SIM_SEED=0 $(CARGO_MUTANTS) mutants $(addprefix --package=,$(ONLY))

$(CARGO_MUTANTS): | toolchain
	$(CARGO) install --quiet --locked --debug --root $(TOOLS)/cargo-mutants-$(CARGO_MUTANTS_VERSION) cargo-mutants@$(CARGO_MUTANTS_VERSION)

fuzz: toolchain ## Fuzz every decoder with libFuzzer; TIME=10m is the total, TARGET=record selects one
	@scripts/toolchain.sh c++:g++ >/dev/null
	@scripts/fuzz.py "$(TIME)" "$(TARGET)"

# See docs/development/cluster-tests.md.
download: ## Download k3s, images, charts and operators for the suites with a real k3s; ONLY=name selects some
	@scripts/toolchain.sh skopeo:skopeo go:golang-go >/dev/null
	@python3 -B scripts/prerequisites.py download $(ONLY)

USE_STATIC = $(if $(HEPTO_NODE)$(filter release-build,$(EXCLUDE)),,yes)

test-real: ## Download a real k3s and its add-ons, and run all suites that use them (root; hours)
	@[ "$$(id -u)" = 0 ] || { echo "it builds network namespaces and needs root; try: sudo -E make test-real" >&2; exit 1; }
	@$(MAKE) --no-print-directory download $(if $(USE_STATIC),static) ONLY=
	@$(MAKE) --no-print-directory --jobs=1 --keep-going $(SUITES:%=test-%) $(if $(USE_STATIC),HEPTO_NODE=target/hepto-node)

test-k3s-release: ## The same as make test-real SUITES=k3s
	@$(MAKE) --no-print-directory test-real SUITES=k3s

test-k3s: toolchain ## Test nodes, masters, backups and applications on a real k3s (root); ONLY=name selects tests
	@scripts/cluster.sh k3s $(ONLY)

test-apps: toolchain ## Test add-ons on a real k3s: Traefik, MetalLB, Prometheus (root)
	@scripts/cluster.sh apps

test-ingress: toolchain ## Test HTTPS websites and DNS failover on a real k3s (root); ONLY=name selects tests
	@scripts/cluster.sh ingress $(ONLY)

test-conformance: toolchain ## Download Kubernetes' conformance suite, and run it on three homes (root; hours); ONLY=sig-network selects tests
	@scripts/toolchain.sh skopeo:skopeo >/dev/null
	@python3 -B scripts/prerequisites.py download-suite conformance
	@scripts/cluster.sh conformance $(ONLY)

soak: toolchain ## Gitea under random, overlapping faults (root); SEED=1 TIME=2h MASTERS=3 APPLICATIONS=10 DISKS=rotating select a run; see tests/cluster/soak
	@scripts/cluster.sh soak

test-notify: toolchain ## Test notifications against real SMTP, Matrix and ntfy servers (root)
	@scripts/test-notify.sh

# A test fails if the release lacks its feature. tests/released/README.md lists what to exclude for each.
test-released: toolchain ## Test an earlier release and this build in one mesh: HEPTO_RELEASED=/path/to/hepto-node make test-released (root)
	@[ -f "$(HEPTO_RELEASED)" ] && [ -x "$(HEPTO_RELEASED)" ] || { echo "HEPTO_RELEASED is not an executable; try: HEPTO_RELEASED=/path/to/hepto-node make test-released" >&2; exit 1; }
	@[ "$$(id -u)" = 0 ] || { echo "it builds network namespaces and needs root; try: sudo -E make test-released" >&2; exit 1; }
	$(CARGO) build --workspace --bins --test mixed --locked
	HEPTO_RELEASED="$$(realpath "$(HEPTO_RELEASED)")" $(CARGO) test --workspace --locked --test mixed -- --test-threads=1 --nocapture $(EXCLUDE:%=--skip %::)

build: build-node ## The debug build of all binaries
	$(CARGO) build --workspace --locked --bins --examples

# --examples builds nothing more, but enables the features of the dev-dependencies, so that make test reuses this build.
build-node:
	@BUILD_ONLY=1 scripts/toolchain.sh nft:nftables >/dev/null
	$(CARGO) build --workspace --locked --bin hepto-node --examples

# One static binary for any Linux of this architecture.
static: ## The release binary, statically linked, in target/hepto-node; EMBED_K3S=PATH puts a k3s inside
	@BUILD_ONLY=1 scripts/toolchain.sh >/dev/null
	@BUILD_ONLY=1 scripts/static.sh

install: ## Install the static binary, systemd unit, man pages and completions; builds if needed (root); PREFIX=/usr/local DESTDIR=…
	@scripts/install.sh install

uninstall: ## Remove the files of make install (root); refuses while nodes exist, unless FORCE=1
	@scripts/install.sh uninstall

check-tag:
	@version=v$$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml); [ "$${TAG:-}" = "$$version" ] || { echo "tag '$${TAG:-}' does not match the version in Cargo.toml, $$version" >&2; exit 1; }

release: ## Build a release from its tag in target/dist: binaries and packages for x86-64 and 64-bit ARM, checksums, notes
	@BUILD_ONLY=1 scripts/toolchain.sh python3:python3 git:git >/dev/null
	@scripts/release.py

dist: ## Build packages of the work tree in target/dist: deb, apt repository, rpm, tarball, SBOM, checksums
	@scripts/dist.sh

dist-check: ## Install, upgrade and remove the packages in target/dist in isolation; refuses outdated ones (root, Debian)
	@scripts/dist-check.sh

# These use the static binary's target, to catch code that does not build for it. Nothing is linked, so no C is compiled.
lint lint-fuzz doc: export TARGET_CC := true
lint lint-fuzz doc: export TARGET_AR := true
lint: lint-format lint-scripts ## Format, script linters, clippy with warnings denied, and import cycles
	$(CARGO) clippy --workspace --all-targets --locked --target "$$(scripts/toolchain.sh)" -- $(DENY_WARNINGS)
	$(CARGO) clippy --workspace --test cluster --test mixed --test notify --test scale --locked --target "$$(scripts/toolchain.sh)" -- $(DENY_WARNINGS)

lint-scripts: $(LINT_VENV)/installed ## Run ruff, mypy and ShellCheck on scripts that are not in scripts/lint/exempt.txt
	PATH="$(CURDIR)/$(LINT_VENV)/bin:$$PATH" scripts/lint_scripts.py

$(LINT_VENV)/installed: scripts/lint/requirements.txt | toolchain
	python3 -m venv --clear $(LINT_VENV)
	$(LINT_VENV)/bin/pip install --quiet --no-deps --no-compile --only-binary :all: --requirement $<
	@touch $@

# Not part of lint: fuzz/ is a separate workspace, and checking its dependencies again takes minutes.
# No --locked, as in scripts/fuzz.py: fuzz/Cargo.lock follows the dependencies of the main workspace.
lint-fuzz: export TARGET_CXX := true
lint-fuzz: toolchain ## Type-check the fuzz targets
	$(CARGO) check --manifest-path fuzz/Cargo.toml --bins --target-dir target --target "$$(scripts/toolchain.sh)"

lint-workflows: $(ACTIONLINT) ## Run actionlint on .github/workflows (needs Go 1.21 or later)
	@scripts/toolchain.sh shellcheck:shellcheck >/dev/null
	$(ACTIONLINT) .github/workflows/*.yml

$(ACTIONLINT):
	@scripts/toolchain.sh go:golang-go >/dev/null
	GOBIN="$(CURDIR)/$(@D)" go install github.com/rhysd/actionlint/cmd/actionlint@v$(ACTIONLINT_VERSION)

doc: toolchain ## Build the API documentation, with warnings denied
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps --keep-going --locked --target "$$(scripts/toolchain.sh)"

lint-format: toolchain
	$(CARGO) fmt --all --check
	@scripts/floors.py
	@scripts/lint/layers.py
	@scripts/lint/idioms.py

messages: toolchain ## Regenerate docs/reference/messages.md from the message catalog
	HEPTO_WRITE_MESSAGES=1 $(CARGO) test --workspace --locked --test catalog

ansible: toolchain build ## The Ansible collection, with a real ansible-core: the guide's inventory, refusals, packages, ansible-lint
	@tests/ansible/run.sh

vm: toolchain ## Debian 11 to 13 in virtual machines: ipvlan, systemd, older kernels, 64-bit ARM (root); VM=… TEST=… choose
	@VM="$(VM)" TEST="$(TEST)" tests/vm/run.sh

rules: ## Check and test the alert rules in dist/ with promtool
	@scripts/toolchain.sh promtool:prometheus >/dev/null
	promtool check rules dist/prometheus/hepto.rules.yaml
	promtool test rules tests/rules.yaml

deny: $(CARGO_DENY) ## Licences, bans and sources of every dependency
	$(CARGO_DENY) --locked check licenses bans sources

advisories: $(CARGO_DENY) ## Check dependencies against the RustSec advisory database (downloads it)
	$(CARGO_DENY) --locked check advisories

# Unoptimized: it takes minutes to build and seconds to run.
$(CARGO_DENY): | toolchain
	$(CARGO) install --quiet --locked --debug --root $(TOOLS)/cargo-deny-$(CARGO_DENY_VERSION) cargo-deny@$(CARGO_DENY_VERSION)

toolchain:
	@scripts/toolchain.sh >/dev/null

picture: toolchain build ## Regenerate docs/demo.svg (root); it gets k3s as make demo does
	@scripts/picture.py docs/demo.svg 'make demo DEMO_ARGS=--break' scripts/demo.sh target/debug/hepto-node --break $(DEMO_ARGS)

.PHONY: book
book: ## Build the manual in both languages and check its links; open target/book/index.html
	@rm -rf target/book
	scripts/book.py target/book

page: toolchain ## Check the status page in a browser, and regenerate docs/page.png
	@scripts/toolchain.sh chromium:chromium chromedriver:chromium-driver >/dev/null
	@rm -rf target/pages; mkdir -p target/pages
	HEPTO_WRITE_PAGES="$(CURDIR)/target/pages" $(CARGO) test --workspace --locked --tests every_page_is_well_formed
	@scripts/browser.py target/pages docs/page.png

# BENCH=tcp4,small PEERS=hepto,wireguard-go ROUNDS=3 DURATION=3 select a subset; see bench/README.md.
bench: ## Benchmark against other WireGuard implementations; results in docs/development/benchmarks (root)
	@scripts/toolchain.sh iperf3:iperf3 ss:iproute2 ethtool:ethtool >/dev/null
	@python3 bench/run.py
	@[ -n "$${BENCH:-}$${PEERS:-}$${BASELINE:-}" ] || $(MAKE) --no-print-directory bench-bufferbloat

bench-bufferbloat: toolchain ## Measure the delay that a busy node adds to a slow Internet connection (root)
	@scripts/toolchain.sh iperf3:iperf3 ss:iproute2 nft:nftables >/dev/null
	@python3 bench/bufferbloat.py

# RESTIC=/path/to/restic selects another version; FILES=100000 shortens it.
bench-backup: static ## Benchmark volume backups against restic (root; 20 GB of disk)
	@scripts/toolchain.sh restic:restic sqlite3:sqlite3 pg_ctlcluster:postgresql time:time >/dev/null
	target=$$(scripts/toolchain.sh) && \
		$(CARGO) build --release --locked --target "$$target" --package hepto-restic --bin backup-driver && \
		python3 bench/backup/compare.py "target/$$target/release/backup-driver"
	@scripts/toolchain.sh mkfs.xfs:xfsprogs >/dev/null
	$(CARGO) build --workspace --bins --test k3s --locked
	python3 bench/backup/failover.py target/hepto-node

bench-disks: toolchain $(if $(HEPTO_NODE),,static) ## Benchmark Gitea's backups and failover on rotating disks (root; 40 GB of disk)
	@HEPTO_NODE="$${HEPTO_NODE:-target/hepto-node}" scripts/cluster.sh disks

bench-applications: toolchain $(if $(HEPTO_NODE),,static) ## Benchmark the loss of a home with many applications (root)
	@HEPTO_NODE="$${HEPTO_NODE:-target/hepto-node}" scripts/cluster.sh applications

processors: toolchain ## Measure the cost per packet on old PCs and ARM, against a native build
	@scripts/toolchain.sh qemu-aarch64-static:qemu-user-static >/dev/null
	@python3 bench/processors.py

scale: toolchain static ## Measure a node at ten times the usual size: 100 nodes, 1,000 routes, a datastore of 1 GB (root)
	@scripts/scale.sh

clean: ## Remove the build output
	$(CARGO) clean
