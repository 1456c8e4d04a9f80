# Needs only Go: go tool task NAME. Without a name, it lists the tasks.
# That command is internal/dev/cmd/task. It sets the build flags, and runs demo and test itself.
# A task that needs more than a few commands has a script in internal/dev/scripts.
version: '3'

silent: true
set: [errexit, nounset, pipefail]

vars:
  CLANG: clang-16
  CLANG_PACKAGES: clang-16 llvm-16 libbpf-dev linux-libc-dev
  PROTOC: "3.21" # protoc writes its version into the generated files
  PYTHON: /usr/bin/python3 # Another one in PATH would not see Debian's packages.
  MKDOCS: "{{.PYTHON}} -B -m mkdocs"

tasks:
  default:
    desc: List these tasks
    cmd: go tool task --list

  demo:
    desc: "Start two clusters on this machine, demonstrate them and clean up (root)"
    cmd: go tool task demo -- {{.CLI_ARGS}}

  test:
    desc: "The core tests: the logic, the datapath and a real mesh (root, or only the logic)"
    summary: |
      Needs only Go. Tests that need root or a missing tool are skipped and listed, with the apt
      command that enables them. With CI=true they fail instead. A run that fails keeps its logs.

      Other packages, or arguments for go test:  go tool task test -- -run TestAccess ./kvstore/etcd
      Keep the output of go test -json in any case:  KEEP=DIRECTORY go tool task test
      Also rerun the unchanged packages:  NOCACHE=1 go tool task test
    cmd: go tool task test -- {{.CLI_ARGS}}

  test:default:
    desc: "The default tier: unit and kernel tests, and the main test-beds without Kubernetes (root)"
    cmd: go run ./internal/dev/cmd/runtests default {{.CLI_ARGS}}

  test:merge:
    desc: "What CI runs after the core tests: the default tier, race detector, an upgrade and Kubernetes (root)"
    cmd: go run ./internal/dev/cmd/runtests merge

  test:release:
    desc: "All tests that CI does not run, or those of some areas (root)"
    summary: |
      Takes hours without AREA. docs/develop/testing.md lists the areas. Each step's result is saved
      in release-results.json, and another run at the same commit skips the steps that have passed.

      What every release must pass:      go tool task test:release AREA=gate
      All other areas:                   go tool task test:release AREA=extended
      Some areas:                        go tool task test:release AREA=policy,install
      The areas that a change affects:   go tool task test:release AREA=changed BASE=origin/main
      Repeat what has passed:            go tool task test:release AGAIN=true
    cmd: >-
      go run ./internal/dev/cmd/runtests release -base {{.BASE | default "" | q}} -again={{.AGAIN | default "false" | q}}
      {{.AREA | default "" | q}}

  test:results:
    desc: Print the latest result, commit and duration of each step of the release tier
    cmd: go run ./internal/dev/cmd/runtests results

  test:list:
    desc: List every test with its tier and area
    cmd: go run ./internal/dev/cmd/runtests list

  test:quick:
    desc: "The default tier of the changed packages and their importers, without test-beds"
    summary: |
      Tests the packages that differ from main, committed or not, and those that import them. If
      there are more than six importers, it only lists them: compiling them takes minutes.

      With all importers:      go tool task test:quick IMPORTERS=all
      Against another branch:  go tool task test:quick BASE=release
    requires:
      vars:
        - name: IMPORTERS
          enum: [few, all]
    vars:
      IMPORTERS: '{{.IMPORTERS | default "few"}}'
    cmd: go run ./internal/dev/cmd/runtests quick -base {{.BASE | default "" | q}} -importers {{.IMPORTERS}}

  test:kernels:
    desc: "Datapath and tunnel tests on Linux 6.1 and 6.12, in virtual machines (Debian, amd64)"
    summary: |
      Runs the tests of datapath/ and tunnel/ on Debian's kernels 6.1 and 6.12. Linux 6.1 is the
      oldest supported kernel and has no tcx. Both have in-kernel WireGuard, which the tunnel tests
      then use. Each package boots its own virtual machine. The kernels are downloaded and
      unpacked, not installed.

      The datapath runs only its default tier, unless RUN names tests. The machines use KVM if it can
      boot the kernel. Emulated, that tier takes about 90 minutes, so Linux 6.12 then only loads the
      BPF programs.

      Of the end-to-end tests, only those of kernel WireGuard run: the demo, key rotations and a node
      failure, directly and over transit, a flood, dead peers, and a path that fragments. They need
      nftables, curl, haproxy and wireguard-tools.

      One kernel, package and test:
        go tool task test:kernels KERNELS=linux-image-amd64 PACKAGES=./tunnel/wireguard RUN=TestPeers
    env:
      KERNELS: '{{.KERNELS}}'
      PACKAGES: '{{.PACKAGES}}'
      RUN: '{{.RUN}}'
      KVM: '{{.KVM}}'
    cmd: bash internal/dev/scripts/test-kernels.sh {{.ARGS}}

  test:arm64:
    desc: "Load the BPF programs and run the demo in an emulated arm64 machine (Debian)"
    summary: |
      Boots Debian's arm64 kernel, which has in-kernel WireGuard, and runs the binary as a release
      builds it. The kernel is downloaded and unpacked, and the host's apt settings stay as they are.
    env:
      KERNEL: '{{.KERNEL}}'
    cmd: bash internal/dev/scripts/test-arm64.sh

  test:machine:
    desc: "Causeway on a full Debian 12 node in a virtual machine (amd64, root)"
    summary: |
      Boots Debian 12 with its own kernel, systemd, udev, containerd, the kubelet and kube-proxy in
      a virtual machine, as a node of a test-bed cluster. The machine runs the agent, etcd, the
      controller, the gateway and workload identity, with their real users and mounts. The test sends
      traffic, checks the processes' privileges, uninstalls Causeway and checks for leftovers. It then
      installs the chart, if Helm 4 is available, and the Debian package. Run it before a release.

      It uses KVM if that works. Emulated, it takes 20 to 60 minutes and needs two idle CPUs.

      debootstrap builds the system from about 600 MB of packages, which takes a few more minutes.
      BASE=DIRECTORY keeps it for the next run.

      One way to install (CLI, Helm or package):  go tool task test:machine PART=package
    env:
      BASE: '{{.BASE}}'
      PART: '{{.PART}}'
    cmd: bash internal/dev/scripts/test-machine.sh

  kubernetes:
    desc: "Build the test-bed's Kubernetes ahead of time (once; takes several minutes)"
    cmd: go run ./cmd/clustermesh testbed kubernetes build

  nodes:
    desc: "Install what real kubeadm nodes need, or run such clusters by hand (root)"
    summary: |
      Needs mmdebstrap and micromamba. docs/develop/testbed.md#real-nodes lists the commands.

      Install, once:       go tool task nodes
      Start two clusters:  go tool task nodes -- up east west,network=ptp
      Remove them:         go tool task nodes -- down
    cmd: go run ./testbed/internal/kubeadm/cmd/nodes {{.CLI_ARGS | default "prepare"}}

  test:kubernetes:
    desc: "Kubernetes' network tests that apply to Causeway, on a six-node cluster (root)"
    summary: |
      Prints a line per test, then the number of excluded tests and the reasons. Fails if a test
      fails or skips itself. Only a timeout gets a second attempt.

      Select by regular expression:  go tool task test:kubernetes -- session affinity
    dir: testbed/e2e
    preconditions:
      - sh: command -v dig
        msg: "the DNS tests need dig: apt-get install bind9-dnsutils"
    cmd: |
      set -- {{.CLI_ARGS}}
      CAUSEWAY_SPECS="$*" go test -count 1 -timeout 3h -run '^TestKubernetesNetwork$'

  test:policy:
    desc: "The upstream NetworkPolicy and ClusterNetworkPolicy test suites (root)"
    summary: |
      Runs both suites in parallel, each on its own cluster, in about 25 minutes. If the kernel has
      no SCTP, pods exchange INIT and INIT ACK over raw sockets, without an association.

      One suite:  go tool task test:policy -- OfKubernetes
    dir: testbed/e2e
    cmd: go test -count 1 -vet=off -tags promises -parallel 2 -timeout 3h -v -run '^TestPolicySuite{{.CLI_ARGS}}'

  test:gateway:
    desc: "The Gateway API conformance suite: all profiles and claimed features, from a host outside the cluster (root)"
    summary: |
      Prints the results of each profile, the number of extended HTTP features, and the end of each
      failed test's log.

      By name, a regular expression:  go tool task test:gateway -- 'HTTPRouteRetry|^Mesh'
    dir: testbed/e2e
    cmd: |
      set -- {{.CLI_ARGS}}
      CAUSEWAY_SPECS="$*" go test -count 1 -timeout 2h -v -run '^TestKubernetesGatewayConformance$'

  test:matrix:
    desc: "The same user-level checks in every mode; prints the support matrix (root)"
    summary: |
      Starts one test-bed per mode, in sequence. docs/use/support.md lists the modes and checks.
      The modes kubeadm, ptp and flannel run on real nodes, and cilium needs clang-19.

      Some cells:  go tool task test:matrix MODES=cni,azure CHECKS=l7,flows
      Save the results, from which "go tool task gen" writes that page:  go tool task test:matrix RECORD=true
    dir: testbed/e2e
    env:
      CAUSEWAY_MATRIX_MODES: '{{.MODES | default ""}}'
      CAUSEWAY_MATRIX_CHECKS: '{{.CHECKS | default ""}}'
      CAUSEWAY_MATRIX_RECORD: '{{.RECORD | default ""}}'
    cmd: go test -count 1 -vet=off -timeout 2h -v -run '^TestKubernetesMatrix$'

  test:clients:
    desc: "Compare real clients' behavior with and without the L7 proxy"
    summary: |
      Prints a row per behavior, client and server. Each is equal, explained, or DIFFERENT, which
      fails the run. Rows whose programs are missing are skipped, and their Debian packages listed.

      Longer runs, or selected rows (the pattern matches "NAME, CLIENT, SERVER"):
        go tool task test:clients LONG=10m
        go tool task test:clients -- -run 'upload.*curl'
    vars:
      LONG: '{{.LONG | default "20s"}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-clients.XXXXXX
    cmds:
      - defer: rm -rf "$WORK"
      - go build -o "$WORK/clustermesh" ./cmd/clustermesh
      - go build -o "$WORK/clients" ./testbed/clients
      - '"$WORK/clients" -clustermesh "$WORK/clustermesh" -long {{.LONG}} {{.CLI_ARGS}}'

  lint:
    desc: Vet, staticcheck, shellcheck, flake8, mypy, the style and import rules, and the web UI's linters
    cmds:
      - bash internal/dev/scripts/lint.sh
      - task: lint:ui

  lint:ui:
    desc: Type-check, lint and check the formatting of the web UI's JavaScript and CSS
    summary: |
      Runs TypeScript (checkJs, strict) and Biome at the versions in observe/ui/package-lock.json.

      Apply Biome's formatting:  npm --prefix observe/ui run format
    dir: observe/ui
    preconditions:
      - sh: command -v npm
        msg: "npm is missing: install the version of Node.js that observe/ui/package.json names, or a newer one"
    cmds:
      - "[ node_modules/.package-lock.json -nt package-lock.json ] || npm ci"
      - npm run --silent lint

  govulncheck:
    desc: "Check the binary's dependencies and Go's standard library for known vulnerabilities"
    summary: |
      Downloads Go's vulnerability database, and fails if vulnerable code is reachable.

      With a local copy of the database:  go tool task govulncheck -- -db file:///srv/vulndb
    # With a version, go run leaves go.mod alone.
    cmd: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 {{.CLI_ARGS}} ./cmd/clustermesh

  docs:
    desc: Build the documentation site in site/, and fail on a broken link
    deps: [mkdocs]
    cmd: "{{.MKDOCS}} build -f docs/site/mkdocs.yml {{.CLI_ARGS}}"

  docs:serve:
    desc: Serve the documentation site on 127.0.0.1:8000, and rebuild it after each change
    deps: [mkdocs]
    cmd: "{{.MKDOCS}} serve -f docs/site/mkdocs.yml --watch docs --watch README.md {{.CLI_ARGS}}"

  docs:pictures:
    desc: Render the diagrams in docs/pictures
    cmd: bash internal/dev/scripts/pictures.sh

  mkdocs:
    internal: true
    preconditions:
      - sh: "{{.PYTHON}} -c 'import mkdocs.utils, markdown_it; mkdocs.utils.get_theme_dir(\"material\")'"
        msg: "the site generator is missing: apt-get install --no-install-recommends mkdocs mkdocs-material python3-markdown-it"

  gen:
    desc: "Generate the BPF objects and bindings, protobuf code, the Helm chart and the references"
    deps: [clang, protoc]
    cmds:
      # The other generators are compiled with the table of options.
      - go generate ./internal/installopt
      - go generate ./...

  image:
    desc: "Build or push the OCI image without a container engine"
    summary: |
      Builds a static binary, packs it into an otherwise empty image and prints the digest. The
      binary omits demo and testbed. The build is reproducible.

      Push it for amd64 and arm64, with the credentials of docker, podman or skopeo:
        go tool task image -- -push registry.example.com/causeway/clustermesh:v1
      An archive for "ctr images import" or "docker load":
        go tool task image -- -output causeway.tar -tag registry.example.com/causeway/clustermesh:v1
      A multi-architecture OCI layout:
        go tool task image -- -output causeway -arch amd64,arm64
    cmd: go run ./deploy/image {{.CLI_ARGS}}

  package:
    desc: "Build the Linux packages, and archives of the CLI for macOS and Windows"
    summary: |
      Writes to dist, for amd64 and arm64: a .deb, an .rpm and an archive for Linux, with systemd
      units and a commented configuration; archives for macOS and Windows; and their checksums.
      All have shell completions. The same source gives the same files.

      Another directory, one platform:  go tool task package -- -output /tmp/dist -os darwin -arch arm64
    env:
      WORK:
        sh: mktemp -d -t causeway-package.XXXXXX
    cmds:
      - defer: rm -rf "$WORK"
      - cd deploy/package && go build -o "$WORK/package" .
      - '"$WORK/package" {{.CLI_ARGS}}'

  release:
    desc: "Build the release: archives, packages, images, the chart, SBOMs and checksums"
    summary: |
      Writes the files of the version in internal/version to dist. The same commit and Go version
      give the same bytes. docs/use/upgrade.md#support-policy lists the files.

      Another directory, one platform:  go tool task release -- -output /tmp/dist -os linux -arch amd64
    preconditions:
      - sh: test -z "$(git status --porcelain 2>/dev/null)"
        msg: "the checkout has uncommitted changes, so the release would not be reproducible: commit or stash them"
    cmd: go tool task package -- -release {{.CLI_ARGS}}

  build:clients:
    desc: Check that the CLI compiles for macOS and Windows
    vars: # Without optimization and debug information, a cold build is faster.
      FLAGS: -trimpath -gcflags='all=-N -l -dwarf=false' -ldflags=-w -o /dev/null
    cmds:
      - CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go build {{.FLAGS}} ./cmd/clustermesh
      - CGO_ENABLED=0 GOOS=windows GOARCH=amd64 go build {{.FLAGS}} ./cmd/clustermesh

  clang:
    internal: true
    preconditions:
      - sh: command -v {{.CLANG}} && command -v llvm-strip-16
        msg: "{{.CLANG}} is missing, and is needed to compile the BPF programs: apt-get install {{.CLANG_PACKAGES}}"

  protoc:
    internal: true
    preconditions:
      - sh: protoc --version | grep -qF " {{.PROTOC}}."
        msg: "protoc {{.PROTOC}} is missing, and is needed to generate the gRPC code: apt-get install protobuf-compiler"

  verify:
    desc: Check that formatting, go.mod, generated code and BPF objects are current
    deps: [clang, protoc]
    cmd: bash internal/dev/scripts/verify.sh

  promises:
    desc: "Check the documented latency and throughput targets (root, an idle machine)"
    summary: |
      Measures failover, the cost of probes, endpoint propagation, connect time, throughput and repair
      time, and prints each figure next to its target. Other tasks allow five times a latency target,
      and at least 15 s, because a busy machine misses the targets.

      Fails if a latency target is missed, which the release area "promises" only reports. Both
      fail if a benchmark regresses from its recorded figure.
    cmd: go run ./internal/dev/cmd/runtests promises

  bench:*:
    desc: "Run a benchmark. bench:list names them all, and bench alone is bench:vxlan"
    summary: |
      Each benchmark is a script in internal/dev/scripts/bench, which starts with its description.

      List them:     go tool task bench:list
      Describe one:  go tool task bench:list -- l7
    aliases: [bench]
    env:
      ROUNDS: '{{.ROUNDS}}'
      TIME: '{{.TIME}}'
      KILLS: '{{.KILLS}}'
      CLUSTERS: '{{.CLUSTERS}}'
      RATE: '{{.RATE}}'
      IDLE: '{{.IDLE}}'
      PROXY: '{{.PROXY}}'
      ROUTES: '{{.ROUTES}}'
      PROPAGATION: '{{.PROPAGATION}}'
      KERNELS: '{{.KERNELS}}'
    cmd: bash internal/dev/scripts/bench.sh {{.MATCH | default (list "vxlan") | first | q}} {{.CLI_ARGS}}

  fuzz:
    desc: "Run each fuzz target for 30 s"
    summary: |
      Continues after a failure. The failing input is saved in the package's testdata/fuzz.

      Some targets, for longer:  go tool task fuzz TARGETS=lb/l7/internal/http1 FUZZ=10m
    cmd: go run ./internal/dev/cmd/runtests fuzz -time {{.FUZZ | default "30s" | q}} -run {{.TARGETS | default "" | q}}

  soak:mesh:
    desc: "Many features together for 90 minutes, under churn, rotations and restarts (root)"
    summary: |
      Fails if a connection breaks, a denied request passes, or memory, files, goroutines or tables
      grow. See docs/develop/testing.md#soak-test.

      Another duration, or an earlier run's events:  go tool task soak:mesh DURATION=8h SEED=7
    # With CI=true, a missing program fails the test instead of skipping it.
    cmd: >-
      CI=true CAUSEWAY_SOAK=1 go test -vet=off -count=1 -v -timeout 0 -run '^TestSoak$' ./testbed/e2e
      -soak-duration {{.DURATION | default "90m"}} -soak-seed {{.SEED | default 0}} {{.CLI_ARGS}}

  soak:
    desc: "The soak test, long scenarios, faults under traffic and the fuzzers (root)"
    summary: |
      Runs soak:mesh, then the scenarios for their soak duration, such as 10 minutes at 5 % loss on all
      links. Runs each fuzz target, gives property tests new seeds, and repeats the end-to-end fault
      tests. Takes several hours.

      Longer:        go tool task soak DURATION=8h ROUNDS=100 FUZZ=10m
      One scenario:  CAUSEWAY_SOAK=1 go test -v -run TestScenarios/loss-5 -timeout 1h ./testbed/e2e
    vars:
      ROUNDS: '{{.ROUNDS | default 10}}'
      FUZZ: '{{.FUZZ | default "30s"}}'
    env:
      CAUSEWAY_TIER: release
    cmds:
      - task: soak:mesh
      - CAUSEWAY_SOAK=1 go test -count 1 -v -run '^TestScenarios$' -timeout 24h ./testbed/e2e
      - task: fuzz
        vars: {FUZZ: '{{.FUZZ}}'}
      - go test -count {{.ROUNDS}} -timeout 24h ./clustermesh/gossip ./lb/l7/internal/balance
      - go test -count {{.ROUNDS}} -timeout 24h -p 1 ./testbed ./testbed/e2e ./cmd/... ./kvstore/etcd
