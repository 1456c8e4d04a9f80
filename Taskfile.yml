# Run with Go alone: go tool task NAME. Without a name: the list.
version: '3'

silent: true
set: [errexit, nounset, pipefail]

vars:
  CLANG: clang-16
  CLANG_PACKAGES: clang-16 llvm-16 libbpf-dev linux-libc-dev
  PROTOC: "3.21" # of protoc, which writes it into what it generates

tasks:
  default:
    desc: List these tasks
    cmd: go tool task --list

  demo:
    desc: "Two clusters on this machine, shown and taken down again (root)"
    cmd: go run ./cmd/clustermesh demo {{.CLI_ARGS}}

  test:
    desc: "The default tier: unit, kernel and core end-to-end tests (root, or it lists what it skipped)"
    summary: |
      Needs only Go. Tests that need root or a missing tool are skipped and listed, with the apt
      command that enables them. With CI=true they fail instead.

      Other arguments for go test:  go tool task test -- -run TestStore ./kvstore
      Keep the output of go test -json, and failed test-beds' logs:  KEEP=DIRECTORY go tool task test
    cmd: go run ./internal/cmd/runtests default {{.CLI_ARGS}}

  test:merge:
    desc: "The tests that CI adds: race detector, compatibility, API server, one Kubernetes test-bed (root)"
    cmd: go run ./internal/cmd/runtests merge

  test:release:
    desc: "All tests that CI does not run, or those of some areas (root)"
    summary: |
      Takes hours without AREA. docs/develop/testing.md lists the areas.

      Some areas:                        go tool task test:release AREA=policy,install
      The areas that a change affects:   go tool task test:release AREA=changed BASE=origin/main
    cmd: go run ./internal/cmd/runtests release -base {{.BASE | default "" | q}} {{.AREA | default "" | q}}

  test:list:
    desc: List every test with its tier and area
    cmd: go run ./internal/cmd/runtests list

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
    cmd: go run ./internal/cmd/runtests quick -base {{.BASE | default "" | q}} -importers {{.IMPORTERS}}

  test:kernels:
    desc: "The tests of the data path and the tunnel on the oldest kernel and a newer one, in virtual machines (amd64 with Debian's packages)"
    summary: |
      Runs the tests of datapath/ and tunnel/ on Debian's kernels 6.1, the oldest that Causeway supports and one without tcx, and 6.12. Both
      have WireGuard of their own, which is what the tunnel's tests use there. Each package boots in an emulated machine of its own,
      where it takes two to five minutes. The kernels are downloaded and unpacked for it, not installed.

      Other kernels, one package, one test:  go tool task test:kernels KERNELS=linux-image-amd64 PACKAGES=./tunnel RUN=TestPeers
    vars:
      KERNELS: '{{.KERNELS | default "linux-image-cloud-amd64 linux-image-6.12-cloud-amd64"}}'
      PACKAGES: '{{.PACKAGES | default "./datapath ./tunnel"}}'
      RUN: '{{.RUN | default "."}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-kernels.XXXXXX
      CGO_ENABLED: 0 # The test binary and vm are the only programs in the machines.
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
            echo "Debian's package $meta is not known here: apt-get update, or name others with KERNELS=…"
            exit 1
          fi
          echo "downloading $package"
          (cd "$WORK" && apt-get -qq -o APT::Sandbox::User=root download "$package")
          dpkg -x "$WORK/$package"_*.deb "$WORK/kernels/$package"
        done
        failed=
        for kernel in "$WORK"/kernels/*; do
          echo "=== $(basename "$kernel")"
          go test -count 1 -p 1 -timeout 20m -run '{{.RUN}}' -exec "$WORK/vm -kernel $kernel" {{.PACKAGES}} || failed="$failed $(basename "$kernel")"
        done
        [ -z "$failed" ] || { echo "failed on:$failed"; exit 1; }

  test:machine:
    desc: "Causeway on a node that is a whole Debian 12, in a virtual machine (amd64, root)"
    summary: |
      Boots Debian 12 with its own kernel, systemd, udev and containerd and the real kubelet and kube-proxy in an emulated machine, as a
      node of a cluster of the test-bed. Installs Causeway there, uses it, uninstalls it, and looks at what is left. It is for before a
      release, and takes six minutes on two processors.

      The Debian is made by debootstrap, of some 600 MB of packages, which takes some minutes more. BASE=DIRECTORY keeps it for the
      next time.
    vars:
      PACKAGES: systemd,systemd-sysv,udev,dbus,iproute2,iptables,nftables,kmod,procps,conntrack,containerd,runc,containernetworking-plugins,busybox-static,ca-certificates,linux-image-cloud-amd64
    env:
      WORK:
        sh: mktemp -d -t causeway-machine.XXXXXX
    preconditions:
      - sh: command -v qemu-system-x86_64 && command -v debootstrap && command -v mke2fs
        msg: "a program is missing: apt-get install --no-install-recommends qemu-system-x86 debootstrap e2fsprogs"
    cmds:
      - defer: rm -rf "$WORK"
      - |
        MACHINE_BASE=$(realpath -m "{{.BASE | default "$WORK/base"}}")
        export MACHINE_BASE
        if [ ! -e "$MACHINE_BASE" ]; then
          echo "making a Debian in $MACHINE_BASE"
          debootstrap --variant=minbase --include={{.PACKAGES}} bookworm "$WORK/part" >"$WORK/log" || { tail "$WORK/log"; exit 1; }
          mv "$WORK/part" "$MACHINE_BASE"
        fi
        go test -count 1 -tags machine -timeout 90m -v -run '^TestMachine$' ./testbed/e2e

  kubernetes:
    desc: Build the Kubernetes of the test-bed (once, takes some minutes), as "testbed up --kubernetes" does
    cmd: go run ./cmd/clustermesh testbed kubernetes build

  test:kubernetes:
    desc: "Kubernetes' own tests of a network, all that apply to Causeway, in a cluster of six nodes (root)"
    summary: |
      Prints a line for each test, and at the end how many were left out and why. Fails if one fails twice, or skips itself.

      By name, a regular expression:  go tool task test:kubernetes -- session affinity
    dir: testbed/e2e
    preconditions:
      - sh: command -v dig
        msg: "dig is missing, which tests of DNS run in their pods: apt-get install bind9-dnsutils"
    cmd: |
      set -- {{.CLI_ARGS}}
      CAUSEWAY_SPECS="$*" go test -count 1 -timeout 3h -run '^TestKubernetesNetwork$'

  test:policy:
    desc: "Kubernetes' own tests of NetworkPolicy, and the conformance tests of ClusterNetworkPolicy (root)"
    summary: |
      Runs both at once, each in a cluster of its own, in about 25 minutes. Where the kernel has no SCTP, pods send its first two packets by raw
      sockets, and no association follows.

      One of the two:  go tool task test:policy -- OfKubernetes
    dir: testbed/e2e
    cmd: go test -count 1 -vet=off -tags promises -parallel 2 -timeout 3h -v -run '^TestPolicySuite{{.CLI_ARGS}}'

  test:gateway:
    desc: "The Gateway API conformance suite: all profiles and features, from a host outside the cluster (root)"
    summary: |
      Prints the results of each profile, the number of extended HTTP features, and the end of each
      failed test's log.

      By name, a regular expression:  go tool task test:gateway -- 'HTTPRouteRetry|^Mesh'
    dir: testbed/e2e
    cmd: |
      set -- {{.CLI_ARGS}}
      CAUSEWAY_SPECS="$*" go test -count 1 -timeout 2h -v -run '^TestKubernetesGatewayConformance$'

  test:clients:
    desc: "What real clients see of real servers through the L7 proxy, beside what they see without it"
    summary: |
      Prints a table: each line is a thing that clients do, a client and a server, and is equal, explained, or DIFFERENT, which fails. Lines
      whose programs are missing are left out, and it says which packages of Debian have them.

      Longer shows, or some lines alone ("NAME, CLIENT, SERVER" is what has to match):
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
    desc: Vet, staticcheck, the import rules and the web UI's linters
    cmds:
      - go vet -tags machine,promises ./...
      - go tool staticcheck -tags machine,promises ./...
      - go test -count=1 .
      - |
        if grep -rn --include='*_test.go' 'synctest\.Test(' .; then
          echo "call bubble.Test instead: testbed/bubble says why"
          exit 1
        fi
      # A module of its own; with the flags that it is built with, so that nothing is compiled again.
      - cd testbed/kubernetes && CGO_ENABLED=0 go vet -trimpath ./...
      - cd deploy/package && go vet .
      - cd testbed/gatewaysuite && go vet ./...
      - task: lint:ui

  lint:ui:
    desc: Type-check, lint and check the formatting of the web UI's JavaScript and CSS
    summary: |
      Runs TypeScript (checkJs, strict) and Biome at the versions in ui/package-lock.json.

      Apply Biome's formatting:  npm --prefix ui run format
    dir: ui
    preconditions:
      - sh: command -v npm
        msg: "npm is missing: apt-get install --no-install-recommends nodejs npm"
    cmds:
      - "[ node_modules/.package-lock.json -nt package-lock.json ] || npm ci"
      - npm run --silent lint

  gen:
    desc: Compile the BPF programs, the Go types of their maps, and the API between clusters, and write the Helm chart and the references in docs/use
    deps: [clang, protoc]
    cmd: go generate ./...

  image:
    desc: "Build the OCI image, without a container engine"
    summary: |
      Builds the program, static, and packs it alone into an image. The same source gives the same image, whose digest is printed.

      An archive for "ctr images import" or "docker load":  go tool task image -- -output causeway.tar -tag registry.example.com/causeway/clustermesh:v1
      An OCI layout of several architectures:               go tool task image -- -output causeway -arch amd64,arm64
    cmd: go run ./deploy/image {{.CLI_ARGS}}

  package:
    desc: "Build a .deb, an .rpm and an archive for amd64 and arm64, with units for systemd"
    summary: |
      Puts them into the folder dist, and prints their names. Each has the program, a commented configuration, units for the agent and for a store,
      and completions. The same source gives the same packages.

      Another folder, one architecture:  go tool task package -- -output /tmp/dist -arch amd64
    env:
      WORK:
        sh: mktemp -d -t causeway-package.XXXXXX
    cmds:
      - defer: rm -rf "$WORK"
      - cd deploy/package && go build -o "$WORK/package" .
      - '"$WORK/package" {{.CLI_ARGS}}'

  clang:
    internal: true
    preconditions:
      - sh: command -v {{.CLANG}} && command -v llvm-strip-16
        msg: "{{.CLANG}} is missing, the compiler that the BPF objects are made with: apt-get install {{.CLANG_PACKAGES}}"

  protoc:
    internal: true
    preconditions:
      - sh: protoc --version | grep -qF " {{.PROTOC}}."
        msg: "protoc {{.PROTOC}} is missing, the compiler that the API between clusters is made with: apt-get install protobuf-compiler"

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
      - cd testbed/kubernetes && go mod tidy -diff
      - cd deploy/package && go mod tidy -diff
      - cd testbed/gatewaysuite && go mod tidy -diff
      - cd testbed/hubblecli && go mod tidy -diff
      - |
        tar --exclude=./.git --exclude=./.task --exclude=node_modules -cf - . | tar -xf - -C "$COPY"
        (cd "$COPY" && go generate ./...)
        for dir in datapath clustermesh/peering deploy/helm k8s/install docs/use; do
          diff -rq "$dir" "$COPY/$dir" || {
            echo "generated files are not current: run go tool task gen and commit the result"
            exit 1
          }
        done

  promises:
    desc: "What the docs claim of time and throughput, measured, each figure beside its claim (root, an idle machine)"
    summary: |
      Measures how soon nothing new goes to what has died, how soon a new endpoint is known elsewhere, joining, throughput, and how soon what is
      lost or removed is repaired. Tests of the test-bed measure the last while they do what they are for, and only log it in other runs: a
      machine that does much else misses any bound in time.

      Fails if a promise is not kept. It takes about a quarter of an hour.
    cmd: go run ./internal/cmd/runtests promises

  bench:
    desc: "Throughput pod to pod across clusters, beside a plain kernel VXLAN device (root)"
    summary: |
      Sends TCP from a pod of one cluster to a pod of another, through Causeway's programs and over a plain VXLAN device
      with the kernel's routing on the same underlay. The runs alternate, so that what else the machine does
      meets both. Prints each run, both medians, and the median of the rounds' ratios; fails if that is below 0.95.

      More rounds, or longer ones:  go tool task bench ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: vxlan}

  bench:ranges:
    desc: "Throughput between clusters that have the same ranges, beside clusters that do not (root)"
    summary: |
      As bench, but with local names and without. Fails below 0.97.

      More rounds, or longer ones:  go tool task bench:ranges ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: ranges}

  bench:policy:
    desc: "Throughput between pods that have 1,000 rules each, beside pods without a policy (root)"
    summary: |
      As bench. Fails below 0.95.

      More rounds, or longer ones:  go tool task bench:policy ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {COMPARISON: policy}

  bench:flows:
    desc: "The cost of flows, on against off (root, an idle machine)"
    summary: |
      Measures the agents' CPU and memory at 1,000 new connections per second on a test-bed, and that memory stays level at 10,000.
      Fails if flows add more than 2 % of a core to the agent, or 20 MB to a node.

      Then compares throughput, the rate of small packets and the kernel's time per connection in interleaved rounds. Fails if the
      first two are below 0.98 and 0.97. It takes under four minutes.

      More rounds, or longer ones:  go tool task bench:flows ROUNDS=21 TIME=5s
    cmd: |
      failed=0
      CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -run '^TestFlowsCost$' ./testbed/e2e || failed=1
      go run ./internal/cmd/bench -rounds {{.ROUNDS | default 7}} -time {{.TIME | default "2s"}} flows flows-packets flows-connections || failed=1
      exit $failed

  throughput:
    internal: true
    cmd: go run ./internal/cmd/bench -rounds {{.ROUNDS | default 9}} -time {{.TIME | default "4s"}} {{.COMPARISON}}

  bench:wireguard:
    desc: "Throughput and latency pod to pod through WireGuard, beside a bare WireGuard tunnel (root)"
    summary: |
      Sends TCP, and small packets there and back, from a pod of one cluster to a pod of another in VXLAN in WireGuard, all set up as an agent
      does it; and over a WireGuard tunnel of the same kind, in user space with the TUN device that comes with it and a process for each node
      too, between the same nodes without anything of Causeway. Prints the round trips of both, then throughput as bench does; fails below 0.95.

      More rounds, or longer ones:  go tool task bench:wireguard ROUNDS=21 TIME=5s
    cmds:
      - go test -vet=off -run '^$' -bench '^BenchmarkWireGuard$' -count 3 ./datapath
      - task: throughput
        vars: {COMPARISON: wireguard}

  bench:peers:
    desc: "What 10,000 WireGuard peers cost (root)"
    summary: |
      Adds 10,000 nodes to a node's WireGuard one by one, none of which answers, so that all are asked for sessions again and again. Prints
      how long one takes, how long a change of one takes, how long an agent's restart takes, the memory of the agent and of WireGuard's
      process in user space for each, and what share of a processor both use for ever, in looking at the peers and asking them.
    cmd: go test -run '^$' -bench 'Peers' -benchtime 1x ./tunnel {{.CLI_ARGS}}

  bench:failover:
    desc: "How soon nothing new goes to a node that died, over 50 kills (root)"
    summary: |
      Brings up 3 clusters of 3 nodes with a server on each node, sends 300 new connections a second from every cluster, and kills random
      nodes. Measures in every kernel that is left how long it takes from the kill until none of the dead node's backends is chosen from, and
      prints a histogram. Fails if the 99th percentile is above 2 s. It takes about ten minutes.

      Whole clusters besides (5 s, and back within 2 s), or another load:  go tool task bench:failover KILLS=100 CLUSTERS=20 RATE=500
      Every time as CSV, or all rounds as JSON:  go tool task bench:failover -- -o csv
    vars:
      KILLS: '{{.KILLS | default 50}}'
      CLUSTERS: '{{.CLUSTERS | default 0}}'
      RATE: '{{.RATE | default 300}}'
    cmd: go run ./cmd/clustermesh testbed failover --kills {{.KILLS}} --cluster-kills {{.CLUSTERS}} --rate {{.RATE}} {{.CLI_ARGS}}

  bench:scale:
    desc: "What agents take with 10,000 services and 100,000 endpoints, and what one endpoint's change costs them (root)"
    summary: |
      Brings up two clusters with a real Kubernetes each, and fills one. Prints the memory of three agents and of their maps in the kernel; then the processor time and the bytes
      sent to stores for one endpoint's change in a service of 10,000, for changes that come alone and at 100 a second: of the agent that publishes them, of one beside it, and of
      one in the other cluster. It takes about five minutes, and an idle machine.

      Another size, or all figures as JSON:  go tool task bench:scale -- --services 1000 --endpoints 20000 -o json
    cmd: go run ./cmd/clustermesh testbed scale {{.CLI_ARGS}}

  bench:l7:
    desc: "Requests through the proxy beside haproxy and nginx, and connections to L4 services beside L7 ones (root, two processors)"
    summary: |
      Connects from a pod to an L4 service without L7 services and beside a thousand of them, in many short turns, and prints the
      medians of both and of the turns' ratios.

      Then sends requests through clustermesh's proxy, haproxy, nginx and a proxy of Go's standard library, each with one worker, in interleaved
      rounds, so that what else the machine does meets all: HTTP/1.1 with answers of 13 bytes and of 64 KiB, and unary calls of gRPC (not
      through the standard library's). Prints requests a second, latency and processor time a request of each round, the medians, and each
      proxy's processor time and rate beside the better of haproxy and nginx. Last comes the memory of each with 10,000 idle connections, which takes
      10,500 open files (ulimit -Hn); with fewer it takes fewer connections, and says so.

      Fails if ours takes above 1.3 of the better one's processor time for small answers of HTTP/1.1, or above 1.5 for gRPC.

      More rounds, longer ones, fewer idle connections (0: none):  go tool task bench:l7 ROUNDS=21 TIME=5s IDLE=1000
      One more proxy of HTTP/1.1, which must listen on 127.0.0.1:18085 (see testbed/l7bench):  go tool task bench:l7 PROXY='COMMAND'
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
      - go build -o "$WORK/l7bench" ./testbed/l7bench
      - go run ./internal/cmd/bench -rounds {{.ROUNDS}} -time 200ms connect
      - "\"$WORK/l7bench\" -clustermesh \"$WORK/clustermesh\" -rounds {{.ROUNDS}} -time {{.TIME}} -idle {{.IDLE}} -proxy '{{.PROXY}}'"

  bench:gateway:
    desc: "HTTPS requests through the gateway beside haproxy and nginx, and the propagation of routes (root, two CPUs)"
    summary: |
      Runs the gateway proxy, haproxy and nginx with one worker each and the same configuration: a TLS listener, and 1 and then 5,000 host
      routes, each with its own Service. HTTP/1.1 and HTTP/2 clients send requests on kept-alive connections, in interleaved rounds.
      Prints the rate, latency and CPU time per request, and each proxy's memory. Fails if ours needs more CPU time than the better of
      haproxy and nginx, or more than 60 MB.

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
      - go build -o "$WORK/l7bench" ./testbed/l7bench
      - "\"$WORK/l7bench\" -clustermesh \"$WORK/clustermesh\" -rounds {{.ROUNDS}} -time {{.TIME}} -routes {{.ROUTES}}"
      - "[ '{{.PROPAGATION}}' = 0 ] || CAUSEWAY_PROMISES=1 go test -count=1 -timeout 20m -v -run '^TestGatewayPropagation$' ./testbed/e2e"

  bench:inspect:
    desc: "CPU per inspected request, compared with haproxy terminating and re-encrypting (two CPUs)"
    summary: |
      Runs the pods' proxy and haproxy with one worker each. Both terminate TLS, check the method and path, and forward over TLS to an
      origin whose certificate they verify. HTTP/1.1 and HTTP/2 clients send requests on kept-alive connections, in interleaved rounds.
      Prints the rate, latency and CPU time per request. Fails if ours needs more than 1.1 of haproxy's CPU time.

      More or longer rounds:  go tool task bench:inspect ROUNDS=15 TIME=3s
    vars:
      ROUNDS: '{{.ROUNDS | default 11}}'
      TIME: '{{.TIME | default "1s"}}'
    preconditions:
      - sh: command -v haproxy
        msg: "haproxy is missing: apt-get install --no-install-recommends haproxy"
    cmds:
      - go run ./testbed/l7bench -inspect -rounds {{.ROUNDS}} -time {{.TIME}}

  soak:
    desc: "What takes longer than CI may: long scenarios, faults under traffic, and the fuzzers (root)"
    summary: |
      Runs the scenarios for as long as they say "in a soak", as 10 minutes at 5 % loss on all links; gives each fuzz target some time and property tests new seeds; and
      repeats the end-to-end tests of faults under traffic. An hour by default:

        go tool task soak ROUNDS=100 FUZZ=10m

      One scenario alone:  CAUSEWAY_SOAK=1 go test -v -run TestScenarios/loss-5 -timeout 1h ./testbed/e2e
    vars:
      ROUNDS: '{{.ROUNDS | default 10}}'
      FUZZ: '{{.FUZZ | default "1m"}}'
    env:
      CAUSEWAY_TIER: release
    cmds:
      - CAUSEWAY_SOAK=1 go test -count 1 -v -run '^TestScenarios$' -timeout 24h ./testbed/e2e
      - |
        for package in $(go list ./...); do
          for target in $(go test -list '^Fuzz' $package | grep '^Fuzz' || true); do
            echo "=== $package $target for {{.FUZZ}}"
            go test -run '^$' -fuzz "^$target\$" -fuzztime {{.FUZZ}} $package
          done
        done
      - go test -count {{.ROUNDS}} -timeout 24h ./clustermesh/gossip ./lb/l7/balance
      - go test -count {{.ROUNDS}} -timeout 24h -p 1 ./testbed ./testbed/e2e ./cmd/clustermesh ./kvstore
