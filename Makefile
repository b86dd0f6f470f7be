# Targets to build, test and maintain this source tree. "make" lists them.

SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

GO ?= go

# Without paths of this directory in the binaries, "make build", tests and other clones share the
# build cache. The linker drops all debugging information, so the compiler need not write it.
export GOFLAGS := $(shell $(GO) env GOFLAGS 2>/dev/null) -trimpath -gcflags=all=-dwarf=false

# The programs are static, so that they run on every distribution. Tests and tools are built in the same way, so that
# nothing is compiled again for them. Only the race detector needs cgo.
export CGO_ENABLED := 0

# The compiler is faster if it collects less garbage.
BUILD := GOGC=400 $(GO) build

# Tiers that the machine must have. A test that needs one of them fails instead of
# being skipped if it is missing (package protocol/mustrun). "offered" means all
# tiers that the kernel supports.
MUST_RUN ?= offered

define say-kvm
@if [ ! -e /dev/kvm ] && ! grep -qw kvm /proc/misc; then \
	echo "kvm: this kernel does not offer KVM (no kvm in /proc/misc), so tests that need it are skipped"; fi
endef

# How long each fuzz target runs.
export FUZZTIME ?= 10s

# By default, the race detector sleeps for a second when a process exits, and maps new shadow memory
# for each large allocation.
export GORACE ?= atexit_sleep_ms=0 clear_shadow_mmap_threshold=4294967296

GENERATED := fermata.pb.go fermata_grpc.pb.go

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# guests-for-PURPOSE installs the packages that .ci/install lists for a purpose, and builds the guests.
guests-for-%:
	.ci/install $*
	@$(MAKE) --no-print-directory guests

# ready-for-PURPOSE builds the programs meanwhile. Go needs certificates before it can download their modules.
ready-for-%:
	@test -s /etc/ssl/certs/ca-certificates.crt || .ci/install $*
	@$(MAKE) --no-print-directory -j 2 guests-for-$* build

# What carries the frames of the next two targets: switch or kernel.
TRANSPORT := switch

.PHONY: demo
demo: ready-for-demo ## checkpoint, kill and restart a cluster with a running MPI job
	build/demo --transport $(TRANSPORT) --out build/demo.json

.PHONY: demo-control
demo-control: ready-for-demo ## the same without frames in flight, to show that the demo can fail
	build/demo --transport $(TRANSPORT) --control --out build/demo-control.json

.PHONY: demo-container
demo-container: guests-for-container ## run an MPI job from an OCI image, kill everything, and restart it
	$(GO) run ./experiments/container

.PHONY: demo-faults
demo-faults: guests-for-faults ## find lost writes of Redis from a Compose file, and two bugs of an old etcd
	$(GO) run ./experiments/faults

.PHONY: demo-slurm
demo-slurm: guests-for-jobscripts ## lead LAMMPS in a real Slurm through a time limit and a lost node
	$(GO) run ./experiments/jobscripts -demo

.PHONY: demo-rootless
demo-rootless: guests-for-jobscripts ## the same where nothing is installed, as a user who has only the bundle
	$(GO) run ./experiments/jobscripts -demo -rootless

.PHONY: demo-site
demo-site: guests-for-site ## install the package on virtual machines, and use it under KVM, systemd and Slurm
	$(GO) run ./experiments/site

.PHONY: check
check: fmt-check lint ## check formatting, vet, linters and quick tests: before every commit
	$(GO) test -short -vet=off -skip '^TestLong_' ./...

TEST  := FERMATA_MUST_RUN=$(MUST_RUN) $(GO) test -count=1 -timeout 60m -vet=off -p 2
# It calls "go test", and knows which packages need the race detector.
SUITE := FERMATA_MUST_RUN=$(MUST_RUN) $(GO) run ./internal/suite

.PHONY: test
test: ready-for-test ## set up the machine, then run all tests but the long ones; none may be skipped
	$(say-kvm)
	$(SUITE) test

SINCE ?= HEAD

.PHONY: test-changed
test-changed: guests-for-test ## run those that depend on the difference from the commit SINCE (default HEAD)
	$(SUITE) changed '$(SINCE)'

.PHONY: test-long
test-long: guests-for-long ## run the long tests: all, those in PARTS, or with SHARE=HEAD the most exposed 15 minutes
	$(SUITE) $(if $(SHARE),share '$(SHARE)' $(MINUTES),long) $(PARTS:%='%')

.PHONY: test-parts
test-parts: ## list the parts of test-long, with their minutes and the changes since they last passed
	@$(SUITE) parts

.PHONY: compat
compat: guests-for-compat ## check interfaces, stored data and a rolling upgrade against the last release
	$(TEST) ./experiments/compat

# The Debian release whose QEMU "make test-qemu" uses.
QEMU_RELEASE ?= forky
WITH_QEMU = experiments/qemunewer/with-newer-qemu $(QEMU_RELEASE)

.PHONY: test-qemu
test-qemu: ready-for-qemu ## run the driver's tests and the random walk with a current QEMU
	$(WITH_QEMU) env $(TEST) -tags failpoints ./vmm/...
	$(WITH_QEMU) $(GO) run ./experiments/walk -steps 100 -seeds 3 -slow 2

.PHONY: race
race: ## run the quick tests under the race detector
	CGO_ENABLED=1 $(GO) test -race -short -skip '^TestLong_' ./...

.PHONY: fuzz
fuzz: ## run every fuzz target for FUZZTIME (default 10s)
	$(SUITE) long 'fuzz_*'

# The revision that "fermata version" prints; empty outside a git repository.
REVISION = $(shell git describe --always --abbrev=12 --dirty 2>/dev/null)

VERSION := $(shell sed -n 's/^const release = "\(.*\)"/\1/p' cmd/internal/app/version.go)

define programs
$(BUILD) -ldflags '-s -w -X fermata/cmd/internal/app.stamp=$(REVISION)' -o build/ ./cmd/fermata ./cmd/fermata-guest ./cmd/fermata-init $(1)
@touch build/fermata
endef

.PHONY: build
build: ## build the binaries into build/
	$(call programs,./experiments/demo)

# "sudo make install" after "make build" does not need Go.
build/fermata: go.mod $(shell find cmd coordinator imageio internal nodeagent protocol vmm -name '*.go' ! -name '*_test.go')
	$(programs)

PREFIX ?= /usr

.PHONY: install
install: build/fermata ## install Fermata below PREFIX (default /usr), or below DESTDIR/PREFIX
	configs/package/install '$(DESTDIR)' '$(PREFIX)'
	$(if $(DESTDIR),,configs/package/postinstall)

.PHONY: uninstall
uninstall: ## remove what "make install" has installed; guests keep running
	$(if $(DESTDIR),,configs/package/preremove remove)
	configs/package/uninstall '$(DESTDIR)' '$(PREFIX)'
	$(if $(DESTDIR),,configs/package/postremove)

# Packages of one version are ordered by their number of commits.
RELEASE = $(shell git rev-list --count HEAD 2>/dev/null || echo 1)

.PHONY: package
package: build/fermata build/tools/nfpm ## build a deb and an rpm package into build/package/
	rm -rf build/package
	configs/package/install build/package/root /usr
	for format in deb rpm; do \
		VERSION=$(VERSION) RELEASE=$(RELEASE) build/tools/nfpm package -f configs/package/nfpm.yaml -p $$format -t build/package; \
	done
	rm -r build/package/root

.PHONY: bundle
bundle: build/fermata ## build one archive that needs no installation, with QEMU and a kernel, into build/bundle/
	.ci/install bundle
	$(GO) run ./experiments/bundle build build/bundle

.PHONY: spank
spank: ## build the optional plugin for Slurm into build/
	@mkdir -p build
	$(CC) -shared -fPIC -O2 -Wall -Wextra -o build/spank_fermata.so configs/slurm/spank_fermata.c

.PHONY: setup
setup: guests-for-tutorial ## install the packages for a lab and the tutorial (as root), and build the guests

.PHONY: guests
guests: ## build the kernel and the RAM disk that the demo and the tests boot
	$(GO) run ./experiments/guests/build

.PHONY: qemu-newer
qemu-newer: ## download a newer QEMU to build/qemu-newer
	$(GO) run ./experiments/qemunewer

.PHONY: fmt
fmt: ## format the Go files
	gofmt -w $$(git ls-files -co --exclude-standard '*.go')

.PHONY: fmt-check
fmt-check:
	@unformatted=$$(gofmt -l $$(git ls-files -co --exclude-standard '*.go')); \
	if [ -n "$$unformatted" ]; then echo "not formatted, run make fmt:"; echo "$$unformatted"; exit 1; fi

.PHONY: vet
vet: ## run only go vet and staticcheck, which needs no golangci-lint
	$(GO) vet -tags failpoints ./... && $(GO) tool staticcheck ./...

# The first build of the linter takes minutes. LINTER=golangci-lint uses one that is installed.
LINTER ?= build/tools/golangci-lint

.PHONY: lint
lint: lint-go lint-python ## run both of the following

.PHONY: lint-go
lint-go: $(filter build/tools/%,$(LINTER)) ## run golangci-lint, with vet and staticcheck, on all or on LINT_PACKAGES
	.ci/lint $(LINTER) $(LINT_PACKAGES)

.PHONY: lint-python
lint-python: ## run flake8 and a strict mypy on the Python client and its tests
	@hash flake8 mypy pytest 2>/dev/null || .ci/install lint
	cd protocol/python && flake8 src tests && mypy --cache-dir '$(CURDIR)/build/mypy'

# Tools with many dependencies have modules of their own, so that Fermata's module does not need them.
build/tools/%: .ci/tools/%/go.mod
	$(BUILD) -C $(<D) -ldflags '-s -w' -o $(CURDIR)/$@ tool

.PHONY: gen
gen: ## generate protocol/api from fermata.proto, and docs/reference from the commands
	$(call protoc,protocol/api)
	$(GO) run ./cmd/fermata manual --markdown docs/reference

.PHONY: gen-check
gen-check: ## check that protocol/api matches fermata.proto
	@rm -rf build/gen && mkdir -p build/gen
	@$(call protoc,build/gen)
	@for f in $(GENERATED); do \
		diff -u -I '^// .*protoc ' protocol/api/$$f build/gen/$$f || { echo "protocol/api/$$f is stale: run make gen"; exit 1; }; \
	done

# Run protoc with the plugin versions in go.mod. The version of protoc itself only changes
# a comment in the generated files.
define protoc
$(GO) build -o build/tools/ google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc
PATH="$(CURDIR)/build/tools:$$PATH" protoc -I protocol/api \
	--go_out=$(1) --go_opt=paths=source_relative \
	--go-grpc_out=$(1) --go-grpc_opt=paths=source_relative fermata.proto
endef

.PHONY: clean
clean: ## remove all build results, including the guests
	rm -rf build
