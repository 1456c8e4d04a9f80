# Needs only Go: go tool task NAME. Without a name, it lists the tasks.
# That command is internal/dev/cmd/task. It sets the build flags, and runs demo and test itself.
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

      Other packages, or arguments for go test:  go tool task test -- -run TestStore ./kvstore/etcd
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
      in release-results.json, and another run skips the steps that have passed with the same inputs.

      What every release must pass:      go tool task test:release AREA=gate
      All other areas:                   go tool task test:release AREA=extended
      Some areas:                        go tool task test:release AREA=policy,install
      The areas that a change affects:   go tool task test:release AREA=changed BASE=origin/main
      Repeat what has passed:            go tool task test:release AGAIN=true
    cmd: >-
      go run ./internal/dev/cmd/runtests release -base {{.BASE | default "" | q}} -again={{.AGAIN | default "false" | q}}
      {{.AREA | default "" | q}}

  test:results:
    desc: Print the latest result, commit and duration of each release area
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
    vars:
      KERNELS: '{{.KERNELS | default "linux-image-cloud-amd64 linux-image-6.12-cloud-amd64"}}'
      PACKAGES: '{{.PACKAGES | default "./datapath ./tunnel/host ./tunnel/underlay ./tunnel/vxlan ./tunnel/wireguard ./tunnel/transit/relay ./internal/companion ./testbed/e2e"}}'
      RUN: '{{.RUN | default "."}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-kernels.XXXXXX
      CGO_ENABLED: 0 # The machines have no shared libraries.
    preconditions:
      - sh: command -v qemu-system-x86_64
        msg: "qemu is missing: apt-get install --no-install-recommends qemu-system-x86"
      - sh: command -v apt-get && command -v dpkg
        msg: "the kernels come from Debian's packages, and apt-get or dpkg is missing"
    cmds:
      - defer: rm -rf "$WORK"
      - |
        go build -o "$WORK/vm" ./testbed/vm
        mkdir "$WORK/kernels"
        for meta in {{.KERNELS}}; do
          apt-cache show "$meta" >/dev/null 2>&1 || apt-get -qq update
          package=$(apt-cache depends "$meta" | awk '$1 == "Depends:" && $2 ~ /^linux-image-[0-9]/ { print $2; exit }')
          if [ -z "$package" ]; then
            echo "unknown Debian package $meta: run apt-get update, or choose other kernels with KERNELS=…"
            exit 1
          fi
          echo "downloading $package"
          (cd "$WORK" && apt-get -qq -o APT::Sandbox::User=root download "$package")
          dpkg -x "$WORK/$package"_*.deb "$WORK/kernels/$package"
        done
        (cd "$WORK" && apt-get -qq -o APT::Sandbox::User=root download busybox-static)
        dpkg -x "$WORK"/busybox-static_*.deb "$WORK/busybox"
        vm="$WORK/vm -busybox $(find "$WORK/busybox" -type f -path '*/bin/busybox')"
        failed=
        for kernel in "$WORK"/kernels/*; do
          echo "=== $(basename "$kernel")"
          kvm={{.KVM | default "true"}}
          $kvm && "$WORK/vm" -kernel "$kernel" -probe-kvm || { kvm=false; echo "emulating the machine"; }
          for package in {{.PACKAGES}}; do
            short=false
            run={{q .RUN}}
            if [ "$package" = ./datapath ] && [ "$run" = . ]; then
              short=true
              case "$kvm $(basename "$kernel")" in "false linux-image-6.12"*) run=TestProgramsLoad ;; esac
            fi
            more=
            if [ "$package" = ./testbed/e2e ]; then
              [ "$run" != . ] || run='TestKernelWireGuard|TestFloodCauses|TestPodsStartBeside|TestFragmentsWithin|TestCompactTCPWithoutAPeer'
              go build -o "$WORK/clustermesh" ./cmd/clustermesh
              more="-slow-clock -memory 4096"
              for program in "$WORK/clustermesh" ip nft curl haproxy wg; do more="$more -program $program"; done
            fi
            go test -count 1 -p 1 -parallel 1 -vet=off -timeout 170m -v -short=$short -run "$run" \
              -exec "$vm $more -timeout 3h -kvm=$kvm -kernel $kernel" "$package" {{.ARGS}} ||
              failed="$failed $(basename "$kernel"):$package"
          done
        done
        [ -z "$failed" ] || { echo "failed on:$failed"; exit 1; }

  test:arm64:
    desc: "Load the BPF programs and run the demo in an emulated arm64 machine (Debian)"
    summary: |
      Boots Debian's arm64 kernel, which has in-kernel WireGuard, and runs the binary as a release
      builds it. The kernel is downloaded and unpacked, and the host's apt settings stay as they are.
    vars:
      KERNEL: '{{.KERNEL | default "linux-image-cloud-arm64"}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-arm64.XXXXXX
      CGO_ENABLED: 0 # The machine has no shared libraries.
    preconditions:
      - sh: command -v qemu-system-aarch64
        msg: "qemu is missing: apt-get install --no-install-recommends qemu-system-arm"
      - sh: command -v apt-get && command -v dpkg
        msg: "the kernel comes from Debian's packages, and apt-get or dpkg is missing"
    cmds:
      - defer: rm -rf "$WORK"
      - |
        mkdir -p "$WORK/lists/partial"
        apt="-qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o APT::Sandbox::User=root
          -o Dir::State::Lists=$WORK/lists -o Dir::State::Status=/dev/null -o Dir::Cache=$WORK"
        apt-get $apt update
        package=$(apt-cache $apt depends {{q .KERNEL}} | awk '$1 == "Depends:" && $2 ~ /^linux-image-[0-9]/ { print $2 }')
        echo "downloading $package"
        (cd "$WORK" && apt-get $apt download "$package" busybox-static)
        dpkg -x "$WORK/$package"_*.deb "$WORK/kernel"
        dpkg -x "$WORK"/busybox-static_*.deb "$WORK/busybox"
        busybox=$(find "$WORK/busybox" -type f -path '*/bin/busybox')

        flags="-trimpath -tags disable_pgv -ldflags=-w"
        go build $flags -o "$WORK/vm" ./testbed/vm
        GOARCH=arm64 go build $flags -o "$WORK/init" ./testbed/vm
        GOARCH=arm64 go build $flags -o "$WORK/clustermesh" ./cmd/clustermesh
        GOARCH=arm64 go test $flags -vet=off -c -o "$WORK/datapath" ./datapath

        vm="$WORK/vm -arm64 $WORK/init -busybox $busybox -memory 4096 -kernel $WORK/kernel"
        NO_COLOR=1 $vm -env NO_COLOR "$WORK/clustermesh" demo
        CI=true $vm "$WORK/datapath" -test.v -test.run '^TestProgramsLoad$'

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
    vars:
      PACKAGES: systemd,systemd-sysv,udev,dbus,iproute2,iptables,nftables,kmod,procps,conntrack,containerd,runc,containernetworking-plugins,busybox-static,ca-certificates,linux-image-cloud-amd64
    env:
      WORK:
        sh: mktemp -d -t causeway-machine.XXXXXX
    preconditions:
      - sh: command -v qemu-system-x86_64 && command -v debootstrap && command -v mke2fs
        msg: "a program is missing: apt-get install --no-install-recommends qemu-system-x86 debootstrap e2fsprogs"
      - sh: case {{.PART | default "" | q}} in ""|CLI|Helm|package) ;; *) exit 1 ;; esac
        msg: "unknown PART {{.PART}}: use CLI, Helm or package"
    cmds:
      - defer: rm -rf "$WORK"
      - |
        MACHINE_BASE=$(realpath -m "{{.BASE | default "$WORK/base"}}")
        export MACHINE_BASE
        if [ ! -e "$MACHINE_BASE" ]; then
          echo "installing Debian in $MACHINE_BASE"
          debootstrap --variant=minbase --include={{.PACKAGES}} bookworm "$WORK/part" >"$WORK/log" || { tail "$WORK/log"; exit 1; }
          mv "$WORK/part" "$MACHINE_BASE"
        fi
        go test -count 1 -tags machine -timeout 2h -v -run '^TestMachine$/'{{.PART | default "" | q}} ./testbed/e2e

  kubernetes:
    desc: "Build the test-bed's Kubernetes ahead of time (once; takes several minutes)"
    cmd: go run ./cmd/clustermesh testbed kubernetes build

  nodes:
    desc: "Install what real kubeadm nodes need, or run such clusters by hand (root)"
    summary: |
      Needs mmdebstrap and micromamba. docs/develop/real-nodes.md lists the commands.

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
    desc: Vet, staticcheck, the style and import rules, and the web UI's linters
    cmds:
      - go run ./internal/dev/cmd/restyle .
      - go vet -tags machine,promises,disable_pgv ./...
      - go vet -tags image,disable_pgv ./cmd/clustermesh ./cmd/clustermesh/internal/testbedcmd
      - go run honnef.co/go/tools/cmd/staticcheck -tags machine,promises,disable_pgv ./...
      - go test -vet=off -count=1 ./internal/dev/rules
      - |
        if grep -rn --include='*_test.go' 'synctest\.Test(' .; then
          echo "call bubble.Test instead: internal/dev/testenv/bubble says why"
          exit 1
        fi
      - cd testbed/thirdparty/kubernetes && go vet ./...
      - cd deploy/package && go vet .
      - cd testbed/thirdparty/gatewaysuite && go vet ./...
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
    dir: docs/pictures
    preconditions:
      - sh: command -v dot
        msg: "Graphviz is missing: apt-get install --no-install-recommends graphviz fonts-liberation"
    cmd: |
      for source in *.dot; do
        dot -Tsvg -o "${source%.dot}.svg" "$source" \
          -Gfontname=Arial,sans-serif -Gfontsize=12 -Gpad=0.15 -Granksep=0.35 -Glabeljust=l \
          -Gstyle=rounded,filled -Gfillcolor='#eef2ff' -Gcolor='#bac8ff' \
          -Nfontname=Arial,sans-serif -Nfontsize=12 -Nshape=box -Nmargin=0.15,0.08 -Nheight=0.4 \
          -Nstyle=rounded,filled -Nfillcolor=white -Ncolor='#495057' \
          -Efontname=Arial,sans-serif -Efontsize=11 -Earrowsize=0.7
      done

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
      give the same bytes. docs/use/versions.md lists the files.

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
    env:
      COPY:
        sh: mktemp -d -t causeway-verify.XXXXXX
    cmds:
      - defer: rm -rf "$COPY"
      - |
        unformatted=$(gofmt -l .)
        if [ -n "$unformatted" ]; then
          echo "not formatted; run gofmt -w on:"; echo "$unformatted"
          exit 1
        fi
      - go mod tidy -diff
      - cd internal/dev/tools && go mod tidy -diff
      - cd testbed/thirdparty/kubernetes && go mod tidy -diff
      - cd deploy/package && go mod tidy -diff
      - cd testbed/thirdparty/gatewaysuite && go mod tidy -diff
      - cd testbed/thirdparty/awscni && go mod tidy -diff
      - cd testbed/thirdparty/hubblecli && go mod tidy -diff
      - cd testbed/thirdparty/oauth2proxy && go mod tidy -diff
      - cd testbed/thirdparty/cilium && go mod tidy -diff
      - cd testbed/thirdparty/metallb && go mod tidy -diff
      - cd testbed/thirdparty/flannel && go mod tidy -diff
      - |
        tar --exclude=./.git --exclude=./.task --exclude=node_modules -cf - . | tar -xf - -C "$COPY"
        (cd "$COPY" && go generate ./...)
        for dir in datapath clustermesh/peering deploy/helm internal/installopt k8s/install docs/use; do
          diff -rq "$dir" "$COPY/$dir" || {
            echo "generated files are not current: run go tool task gen and commit the result"
            exit 1
          }
        done

  promises:
    desc: "Check the documented latency and throughput targets (root, an idle machine)"
    summary: |
      Measures failover, the cost of probes, endpoint propagation, connect time, throughput and repair
      time, and prints each figure next to its target. Other tasks allow five times a latency target,
      and at least 15 s, because a busy machine misses the targets.

      Fails if a latency target is missed, which the release area "promises" only reports. Both
      fail if a benchmark regresses from its recorded figure.
    cmd: go run ./internal/dev/cmd/runtests promises

  bench:
    desc: "Cross-cluster pod throughput, compared with a plain kernel VXLAN device (root)"
    summary: |
      Sends TCP between pods of two clusters, through Causeway's BPF programs and through a plain
      VXLAN device with kernel routing on the same underlay. The runs are interleaved, so background
      load affects both. Prints each run, both medians and the median ratio. The target is 0.95.

      Like the other comparisons, it reports a missed target, and fails on a regression from the
      ratio in docs/use/performance.md.

      More or longer rounds:  go tool task bench ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: vxlan}

  bench:cilium:
    desc: "Throughput, round trips and new connections, compared with Cilium and with bare nodes (root, clang-19, iptables, nft)"
    summary: |
      Starts three Kubernetes test-beds of two nodes: with Causeway, with Cilium, and without a pod
      network. Both CNIs use VXLAN, and neither encryption nor flows. Measures one
      TCP stream, one-byte round trips and new connections on five paths, without and with a
      NetworkPolicy, in interleaved rounds. Prints rates, CPU times and ratios with confidence
      intervals. The target is 1.05 of Cilium's, or 1.2 for round trips between pods.
      Takes under three minutes, plus the time to build and start the test-beds.

      Some cells, with more or longer rounds:
        go tool task bench:cilium -- -cells 'rr/.*/none' -rounds 240 -time 100ms
      With native routing in both CNIs, where the target between nodes is 1.1:
        go tool task bench:cilium -- -native
      Without Causeway's masquerade.bpf, as by default:
        go tool task bench:cilium -- -nftables
      Keep the test-beds for the next run, which restarts only Causeway's, and remove them:
        go tool task bench:cilium -- -keep -binary ./clustermesh
        go tool task bench:cilium -- -down
    cmd: go run ./testbed/bench/ciliumbench {{.CLI_ARGS}}

  bench:clustermesh:
    desc: "Rates, propagation, failover and idle cost across clusters, compared with Cilium's ClusterMesh (root, clang-19, iptables, nft)"
    summary: |
      Starts three meshes of two Kubernetes clusters, all with flows on: Causeway without
      encryption, ClusterMesh, and Causeway with its defaults. Measures idle CPU and memory,
      endpoint propagation, a global Service's rates, and failed connections in a rolling update and
      when a node and a cluster die. Takes about eight minutes, plus the time to build and start the test-beds.

      Some of idle, propagation, rates, rollout and deaths:
        go tool task bench:clustermesh -- -cells 'propagation|rates'
      -keep, -binary and -down work as in bench:cilium. Test-beds are not reused after deaths.
    cmd: go run ./testbed/bench/ciliumbench -mesh -rounds 36 -time 200ms {{.CLI_ARGS}}

  bench:ranges:
    desc: "Throughput between clusters with overlapping CIDRs, compared with distinct CIDRs (root)"
    summary: |
      Like bench, with and without alias translation. The target is 0.97.

      More or longer rounds:  go tool task bench:ranges ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: ranges}

  bench:by-address:
    desc: "Throughput between nodes without pod CIDRs, compared with ordinary chained mode (root)"
    summary: |
      Like bench, between two clusters whose pods share the nodes' subnet. The target is 0.95.

      More or longer rounds:  go tool task bench:by-address ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: by-address}

  bench:policy:
    desc: "Throughput between pods with 1,000 policy rules each, compared with no policy (root)"
    summary: |
      Like bench. The target is 0.95.

      More or longer rounds:  go tool task bench:policy ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: policy}

  bench:footprint:
    desc: "Memory and CPU of an idle one-node installation (root, an idle machine)"
    summary: |
      Prints each process's anonymous memory and CPU use, without and with the L7 proxy. It takes four minutes.

      Another build:  CAUSEWAY_FOOTPRINT_BINARY=FILE go tool task bench:footprint
    cmd: CAUSEWAY_PROMISES=report go test -vet=off -count=1 -v -run '^TestKubernetesFootprint$' ./testbed/e2e

  bench:flows:
    desc: "The cost of flows, on against off (root, an idle machine)"
    summary: |
      Measures the agents' CPU and memory at 1,000 new connections per second on a test-bed, and that memory stays level at 10,000.
      Fails if flows add more than 2 % of a core to the agent, or 20 MB to a node.

      Then compares throughput, the rate of small packets and the kernel's time per connection in interleaved rounds. The targets
      for the first two are 0.98 and 0.97. It takes under four minutes.

      More or longer rounds:  go tool task bench:flows ROUNDS=21 TIME=5s
    cmd: |
      failed=0
      CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -run '^TestFlowsCost$' ./testbed/e2e || failed=1
      go run ./testbed/bench/compare -rounds {{.ROUNDS | default 7}} -time {{.TIME | default "2s"}} flows flows-packets flows-connections || failed=1
      exit $failed

  throughput:
    internal: true
    cmd: go run ./testbed/bench/compare -rounds {{.ROUNDS | default 9}} -time {{.TIME | default "4s"}} {{.COMPARISON}}

  bench:wireguard:
    desc: "Encrypted pod throughput and latency, compared with a bare WireGuard tunnel (root)"
    summary: |
      Measures RTT and TCP throughput between pods of two clusters, through userspace WireGuard as
      the agent configures it. The baseline is a user-space WireGuard tunnel between the same nodes,
      with its stock TUN device, one process per node and no Causeway. The target throughput ratio
      is 1.6.

      More or longer rounds:  go tool task bench:wireguard ROUNDS=21 TIME=5s
    cmds:
      - go test -vet=off -run '^$' -bench '^BenchmarkWireGuard$' -count 3 ./datapath
      - task: throughput
        vars: {COMPARISON: wireguard}

  bench:kernel:
    desc: "Instructions per byte and per round trip with kernel WireGuard, in a virtual machine (Debian, amd64, wireguard-tools)"
    summary: |
      Compares TCP between two pods with bare WireGuard, plain VXLAN inside it, Causeway with a policy,
      and Causeway through transit. The emulated machine's clock counts instructions, so the host's
      load does not matter. Takes about 8 minutes per kernel.

      Jumbo frames, or a profile of each path:
        go tool task bench:kernel -- -kernel-mtu 9000
        go tool task bench:kernel -- -kernel-profile 40
    cmds:
      - task: test:kernels
        vars: {PACKAGES: ./testbed/e2e, RUN: TestKernelPathCost, KVM: 'false', ARGS: '{{.CLI_ARGS}}'}

  bench:transit:
    desc: "Throughput through transit nodes, compared with the direct encrypted path (root, an idle machine)"
    summary: |
      Sends one TCP stream between pods of two clusters in interleaved rounds: directly, through
      transit nodes over UDP, and through them over TCP. The transit path crosses two transit nodes,
      two NAT routers and a load balancer, all on this machine. Prints the throughput and the CPU
      time per byte. The target ratio is 0.7 over UDP and 0.4 over TCP.

      More or longer rounds:  go tool task bench:transit ROUNDS=21 TIME=5s
    cmd: CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -timeout 1h -run '^TestTransitSpeed$' ./testbed/e2e -transit-rounds {{.ROUNDS | default 9}} -transit-time {{.TIME | default "3s"}}

  bench:aged:
    desc: "The connection rate of an aged node, compared with a fresh one (root, an idle machine)"
    summary: |
      Fills a node's tables with "testbed age". Then measures new connections to node ports, to a
      cluster IP in packets and under a policy, interleaved with a fresh node. Each round has a new
      fresh node. Prints the median ratios with confidence intervals. The target is 0.97.

      More rounds:  go tool task bench:aged ROUNDS=10
    cmd: CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -timeout 1h -run '^TestAgedSpeed$' ./testbed/e2e -aged-rounds {{.ROUNDS | default 4}}

  bench:bigtcp:
    desc: "Pod throughput with BIG TCP, compared with off (root, Linux 7.3)"
    summary: |
      Switches running pods between auto and off, and sends TCP after each switch. The target is 1.5 on
      one node, 1.1 across nodes without encryption, and 0.98 where auto must stay off:
      with encryption, and over an underlay that takes only 64 KiB. The last comparison shows what
      mode on costs with encryption. Takes about five minutes.

      More or longer rounds:  go tool task bench:bigtcp ROUNDS=21 TIME=5s
    cmd: >-
      go run ./testbed/bench/compare -rounds {{.ROUNDS | default 7}} -time {{.TIME | default "3s"}}
      bigtcp-node bigtcp-nodes bigtcp-nodes-ipv6 bigtcp-encrypted bigtcp-narrow bigtcp-forced

  bench:peers:
    desc: "The cost of 10,000 WireGuard peers (root)"
    summary: |
      Adds 10,000 peers one by one. None responds, so all handshakes are retried continuously.
      Prints the time to add and to change a peer, the agent's restart time, the memory per peer of
      the agent and of user-space WireGuard, and their steady-state CPU use.
    cmd: go test -run '^$' -bench 'Peers' -benchtime 1x ./tunnel/wireguard {{.CLI_ARGS}}

  bench:failover:
    desc: "Failover latency over 50 node kills (root)"
    summary: |
      Starts 3 clusters of 3 nodes with a server on each node, opens 300 connections per second from
      every cluster, and kills random nodes. On every surviving node, it measures the time until the
      dead node's backends are no longer selected, and prints a histogram. Fails if p99 exceeds 2 s.
      Takes about ten minutes.

      With cluster kills (limits: 5 s, and 2 s to recover) and a different load:
        go tool task bench:failover KILLS=100 CLUSTERS=20 RATE=500
      All samples as CSV, or all rounds as JSON:
        go tool task bench:failover -- -o csv
    vars:
      KILLS: '{{.KILLS | default 50}}'
      CLUSTERS: '{{.CLUSTERS | default 0}}'
      RATE: '{{.RATE | default 300}}'
    cmd: go run ./cmd/clustermesh testbed failover --kills {{.KILLS}} --cluster-kills {{.CLUSTERS}} --rate {{.RATE}} {{.CLI_ARGS}}

  bench:probes:
    desc: "Probes and CPU time of a node's path checks, with 1,000 remote nodes in use (root)"
    summary: |
      Runs a node's datapath and path checks in a network namespace, against a process that responds
      for all remote nodes. Prints the probes per second and the CPU time: without traffic, with TCP,
      with one-way UDP, with 100 nodes cut off, and in meshes of 2 and 9,000 nodes. Fails above 1 %
      of a core, or if a node gets a wrong verdict. Takes under three minutes.

      One scenario, for longer:  go tool task bench:probes -- -run UDP -time 5m
    cmd: go run ./agent/internal/pathcheck/probebench {{.CLI_ARGS}}

  bench:scale:
    desc: "Agent memory with 10,000 Services and 100,000 endpoints, and the cost of one change (root)"
    summary: |
      Starts two Kubernetes clusters and fills one. Prints the memory of three agents and their BPF
      maps. Then prints the CPU time and etcd traffic for one endpoint change in a Service with
      10,000 endpoints, for single changes and at 100 per second. The three agents are the exporter,
      another one in its cluster, and one in the peer. Takes five to ten minutes on an idle machine.

      A different size, as JSON:
        go tool task bench:scale -- --services 1000 --endpoints 20000 -o json
      Without Kubernetes, written straight into the etcds of four peers. This adds nodes,
      identities and each endpoint's address, and measures one agent and the etcds:
        go tool task bench:scale -- --peers 4
        go tool task bench:scale -- --peers 4 --endpoints 1000000
    cmd: go run ./cmd/clustermesh testbed scale {{.CLI_ARGS}}

  bench:fanin:
    desc: "The load of 500 agents in 5 clusters on their etcds and on the links between the clusters"
    summary: |
      Runs five etcd processes and the control planes of 500 agents, without a datapath or gossip.
      Prints the watchers per etcd, the bytes between clusters per change, the idle requests per
      second and the propagation latency. The first run is the baseline, in which every agent
      watches and polls every etcd itself. Fails if the second exceeds 4 watchers per cluster, or
      its p99 regresses. Takes about four minutes, 6 GB of memory and 20,000 open files.

      Another size:  go tool task bench:fanin -- -clusters 3 -nodes 200
    cmds:
      - go run ./testbed/bench/fanin -direct {{.CLI_ARGS}}
      - go run ./testbed/bench/fanin {{.CLI_ARGS}}

  bench:l7:
    desc: "The L7 proxy compared with haproxy and nginx, and its cost to L4 Services (root, two CPUs)"
    summary: |
      First measures the time to connect to an L4 Service with no L7 Services and with 1,000, in
      short interleaved rounds, and prints the medians and their ratio.

      Then sends requests through Causeway's proxy, haproxy, nginx and Go's reverse proxy, each with
      one worker, in interleaved rounds: HTTP/1.1 with 13-byte and 64 KiB responses, and unary gRPC
      (not through Go's proxy). Prints the rate, latency and CPU time per request, and each proxy's
      ratio to the better of haproxy and nginx. Last, it measures memory with 10,000 idle
      connections. That needs 10,500 open files (ulimit -Hn); with a lower limit it uses fewer.

      Causeway's proxy runs as "ours" without flow records, and as "ours+flows" with them, which is
      the default. The agent's work for the records is not included. "ours+lat" is "ours" with
      least_latency, and its target is 1.05 of that one's CPU time.

      The target CPU time of "ours" is 1.3 of the better proxy's for small HTTP/1.1 responses,
      or 1.5 for gRPC.

      More or longer rounds, or fewer idle connections (0 for none):
        go tool task bench:l7 ROUNDS=21 TIME=5s IDLE=1000
      An additional HTTP/1.1 proxy, which must listen on 127.0.0.1:18085 (see testbed/bench/l7bench):
        go tool task bench:l7 PROXY='COMMAND'
    vars:
      ROUNDS: '{{.ROUNDS | default 15}}'
      TIME: '{{.TIME | default "600ms"}}'
      IDLE: '{{.IDLE | default 10000}}'
      PROXY: '{{.PROXY | default ""}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-bench.XXXXXX
    preconditions:
      - sh: command -v haproxy && command -v nginx
        msg: "haproxy or nginx is missing: apt-get install --no-install-recommends haproxy nginx-light"
    cmds:
      - defer: rm -rf "$WORK"
      - go build -o "$WORK/clustermesh" ./cmd/clustermesh
      - go build -o "$WORK/l7bench" ./testbed/bench/l7bench
      - go run ./testbed/bench/compare -rounds {{.ROUNDS}} -time 200ms connect
      - "\"$WORK/l7bench\" -clustermesh \"$WORK/clustermesh\" -rounds {{.ROUNDS}} -time {{.TIME}} -idle {{.IDLE}} -proxy '{{.PROXY}}'"

  bench:balance:
    desc: "least_latency and failover by results, beside HAProxy and nginx (root, an idle machine)"
    summary: |
      Three nodes send an open-loop load to 3 local and 9 remote pods with bounded concurrency, at RTTs
      of 80 and 10 ms: light load, three times the local capacity, recovery, a slow pod and a failing
      one. HAProxy (leastconn, also with backup servers) and nginx (least_conn) get the same requests
      at the same time, each with its own backends.

      Fails below 95 % local requests at light load, above 0.1 % failed under overload, or if requests
      take over 10 s to return. A p99 above the best peer's is only reported.

      Then a cluster's ready pods fail, hang or queue the requests of HTTP, SSE and gRPC clients, and
      recover. HAProxy observes layer 7, and nginx uses proxy_next_upstream. Fails if traffic moves
      after 3 s, if over 1 % fails afterward, or if it is back after 30 s.

      Last, bodies stall or break late, subscriptions and long polls stay quiet, and a standby queues.
      Fails if over 1 % fails after the move, if a healthy Service moves, or if the standby delivers
      under 80 % of what it can. Takes ten minutes in all.
    cmd: >-
      CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -timeout=20m -v
      -run '^(TestLeastLatency|TestFailoverByResults|TestFailoverByWholeResponses)$' ./testbed/e2e

  bench:gateway:
    desc: "HTTPS requests through the gateway beside haproxy and nginx, and the propagation of routes (root, two CPUs)"
    summary: |
      Runs the gateway proxy, haproxy and nginx with one worker each and the same configuration: a TLS listener, and 1 and then 5,000 host
      routes, each with its own Service. HTTP/1.1 and HTTP/2 clients send requests on kept-alive connections, in interleaved rounds.
      Prints the rate, latency and CPU time per request, and each proxy's memory. The targets are the CPU time of the better of
      haproxy and nginx, and 60 MB.

      Then measures how long a new route takes to be served on a Kubernetes test-bed. PROPAGATION=0 skips that.

      More or longer rounds, or another number of routes:  go tool task bench:gateway ROUNDS=15 TIME=3s ROUTES=100
    vars:
      ROUNDS: '{{.ROUNDS | default 7}}'
      TIME: '{{.TIME | default "1s"}}'
      ROUTES: '{{.ROUTES | default 5000}}'
      PROPAGATION: '{{.PROPAGATION | default "1"}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-bench.XXXXXX
    preconditions:
      - sh: command -v haproxy && command -v nginx
        msg: "haproxy or nginx is missing: apt-get install --no-install-recommends haproxy nginx-light"
    cmds:
      - defer: rm -rf "$WORK"
      - go build -o "$WORK/clustermesh" ./cmd/clustermesh
      - go build -o "$WORK/l7bench" ./testbed/bench/l7bench
      - "\"$WORK/l7bench\" -clustermesh \"$WORK/clustermesh\" -rounds {{.ROUNDS}} -time {{.TIME}} -routes {{.ROUTES}}"
      - "[ '{{.PROPAGATION}}' = 0 ] || CAUSEWAY_PROMISES=1 go test -count=1 -timeout 20m -v -run '^TestGatewayPropagation$' ./testbed/e2e"

  bench:inspect:
    desc: "CPU per inspected request, compared with haproxy terminating and re-encrypting (two CPUs)"
    summary: |
      Runs the pods' proxy and haproxy with one worker each. Both terminate TLS, check the method and path, and forward over TLS to an
      origin whose certificate they verify. HTTP/1.1 and HTTP/2 clients send requests on kept-alive connections, in interleaved rounds.
      Prints the rate, latency and CPU time per request. The target is at most 1.1 of haproxy's CPU time.

      More or longer rounds:  go tool task bench:inspect ROUNDS=15 TIME=3s
    vars:
      ROUNDS: '{{.ROUNDS | default 11}}'
      TIME: '{{.TIME | default "1s"}}'
    preconditions:
      - sh: command -v haproxy
        msg: "haproxy is missing: apt-get install --no-install-recommends haproxy"
    cmds:
      - go run ./testbed/bench/l7bench -inspect -rounds {{.ROUNDS}} -time {{.TIME}}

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
      grow. See docs/develop/soak.md.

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
