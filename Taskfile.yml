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
    desc: "Every unit, kernel and end-to-end test (root, or it says what it left out)"
    summary: |
      Runs every test there is, with the race detector if a C compiler is there for it. End-to-end tests run without: they test other
      processes than their own. Those of TestStatusNeverLies have it. Tests with one goroutine, and five that are about sizes, run without too.

      Some need root: they make network namespaces and load BPF programs. As another user they are left
      out, and listed at the end. With CI=true, leaving out any test is a failure.

      More arguments go to go test:  go tool task test -- -run TestStore ./kvstore
      Keep what each test printed and took, as go test -json says it, and the logs of test-beds that failed:  KEEP=DIRECTORY go tool task test
    vars:
      RACE:
        sh: if [ "$(go env CGO_ENABLED)" = 1 ] && command -v "$(go env CC)" >/dev/null; then echo -race; fi
    env:
      RAPID_SEED: 1 # Property tests try the same each time; soak tries what is new.
      RESULTS:
        sh: mktemp -d -t causeway-test.XXXXXX
    cmds:
      - defer: 'if [ -n "${KEEP:-}" ]; then cp -rT "$RESULTS" "$KEEP"; fi; rm -rf "$RESULTS"'
      - defer: 'echo "the slowest tests:"; cat "$RESULTS"/*.json | go tool gotestsum tool slowest --threshold 15s'
      - |
        # part NAME ARGUMENTS… runs some of the tests, and notes whether they failed. Lint vets all of it, so nothing is vetted here.
        part() {
          name=$1
          shift
          go tool gotestsum --format pkgname --hide-summary "${HIDE:-none}" --jsonfile "$RESULTS/$name.json" -- -vet=off -count 1 -timeout 60m "$@" || touch "$RESULTS/failed"
        }
        {{if .CLI_ARGS -}}
          part some {{.RACE}} -p 1 {{.CLI_ARGS}}
        {{- else -}}
          # These bring up test-beds. Their other tests run with the race detector, and -short leaves out the beds.
          beds='causeway/testbed causeway/cmd/clustermesh'
          # These run one goroutine at a time: the race detector would triple their cost, and have nothing to watch.
          serial='causeway/datapath causeway causeway/clustermesh/gossip/sim'
          concurrent='^Test(EchoOnTheWire|AnswersThatNobodyReads|SlowReaderLosesAnswers|EchoOutlivesItsDatapath|RestartKeepsTraffic|GuardIsReplacedWithoutGap|ModelAgreesWithRealMembers)$'
          # These are about sizes; other tests have the same code watched.
          large='^Test(SlicesLikeModel|LargeValuesAreListedInSmallPages|PeerComesBack|Model|Transfer)$'
          # The longest begin first, so that no processor is without work in the end.
          long='causeway/kvstore causeway/k8s causeway/clustermesh/gossip'
          waiting='causeway/k8s/install causeway/tunnel causeway/testbed/clients'
          # These bring up a Kubernetes of their own; the others share one.
          own='^TestKubernetes(Install|InstallChained|Chained|SameRanges|Tutorial)$'
          # One of them evens out the rows. Those that install cannot: their beds have one folder.
          last='^TestKubernetesChained$'
          # Memory is cheaper than collecting it, and the race detector need not wait a second at each end.
          export GOGC=400 GORACE=atexit_sleep_ms=0
          # The processors are the limit: more at once saves no time, and starves tests until they fail. So there are three
          # rows of about the same length, and Kubernetes is in two of them.
          (
            # Beds without Kubernetes wait most of the time.
            part beds -p 1 -parallel 2 -skip '^TestKubernetes' $beds
            part concurrent {{.RACE}} -p 1 -run "$concurrent" $serial
            part large -p 1 -run "$large" $long causeway/tunnel/tun
            HIDE=skipped part short {{.RACE}} -p 1 -short -skip '^TestReleased' $beds
            # Modules of their own; the first with the flags that it is built with: most of what it needs is compiled already.
            (cd testbed/kubernetes && CGO_ENABLED=0 go test -vet=off -trimpath -count 1 -p 1 ./...) || touch "$RESULTS/failed"
            (cd deploy/package && go test -vet=off -count 1 .) || touch "$RESULTS/failed"
          ) &
          (
            part serial -p 1 $serial
            part kubernetes -parallel 4 -run '^TestKubernetes' -skip "$own" ./testbed
            part kubernetes-last -run "$last" ./testbed
          ) &
          part units {{.RACE}} -p 2 -skip "$large" $waiting $long $(go list ./... | grep -vxF "$(printf '%s\n' $waiting $long $serial $beds)")
          part kubernetes-own -run "$own" -skip "$last" ./testbed
          wait
        {{- end}}
        [ ! -e "$RESULTS/failed" ]
      - |
        # What -short left out ran after it.
        left=$(find "$RESULTS" -name '*.json' ! -name short.json -exec cat {} + | grep '"Action":"skip"' | grep -c '"Test":' || true)
        if [ -z "{{.RACE}}" ]; then
          echo "LEFT OUT: the race detector (it needs gcc)"
          left=$((left + 1))
        fi
        if [ "$left" -gt 0 ]; then
          echo "LEFT OUT: $left of the tests, listed above with their reasons. Run as root for all of them."
          if [ "${CI:-}" = true ]; then
            echo "CI=true: a test that is left out is a failure"
            exit 1
          fi
        fi

  test:quick:
    desc: "The tests for the change at hand, without test-beds, in a minute or a few"
    summary: |
      Tests the packages in which something is not committed or differs from main, and those that import them. What brings up a test-bed or
      an API server is left out, and so are the race detector and, on kernels with tcx, the data path's second run by clsact: "go tool task test"
      has them all.

      More than six importers are named and left out as well: after a change to lb or identity, compiling them takes three minutes.

      With all importers, in up to six minutes:  go tool task test:quick IMPORTERS=all
      Against another branch than origin/main:  go tool task test:quick BASE=release
    requires:
      vars:
        - name: IMPORTERS
          enum: [few, all]
    vars:
      IMPORTERS: '{{.IMPORTERS | default "few"}}'
      BASE:
        sh: echo '{{.BASE}}' | grep . || git rev-parse -q --verify --symbolic-full-name origin/main || echo main
    env:
      RAPID_SEED: 1
    cmd: |
      # Each changed file belongs to the nearest folder above it that has a package.
      changed=$({ git diff --name-only "$(git merge-base HEAD {{.BASE}})"; git ls-files --others --exclude-standard; } | while read -r file; do
        folder=$(dirname "$file")
        while [ "$folder" != . ] && ! ls "$folder"/*.go >/dev/null 2>&1; do folder=$(dirname "$folder"); done
        echo "$folder"
      done | sort -u)
      found=$(go list -f '{{`{{.ImportPath}} {{join .Imports " "}} {{join .TestImports " "}} {{join .XTestImports " "}}`}}' ./... |
        awk -v changed="$changed" '
          BEGIN { n = split(changed, folders, "\n"); for (i = 1; i <= n; i++) is["causeway" (folders[i] == "." ? "" : "/" folders[i])] = 1 }
          { for (i = 1; i <= NF; i++) if ($i in is) { print (i == 1 ? "changed" : "importer"), $1; next } }')
      if [ -z "$found" ]; then
        echo "nothing has changed since {{.BASE}}"
        exit 0
      fi
      packages=$(echo "$found" | awk '$1 == "changed" { print $2 }')
      importers=$(echo "$found" | awk '$1 == "importer" { print $2 }')
      if [ {{.IMPORTERS}} = all ] || [ "$(echo "$importers" | wc -l)" -le 6 ]; then
        packages=$(printf '%s\n' $packages $importers)
        importers=
      fi
      quick() { go tool gotestsum --format pkgname --hide-summary skipped -- -short -vet=off "$@"; }
      # The data path's tests take nearly three minutes one after the other, so they run in two halves beside the rest.
      jobs=
      if echo "$packages" | grep -qx causeway/datapath; then
        for half in -run -skip; do
          quick $half '^Test[A-N]' causeway/datapath &
          jobs="$jobs $!"
        done
      fi
      failed=0
      if others=$(echo "$packages" | grep -vx causeway/datapath); then
        quick -p 3 $others || failed=1
      fi
      for job in $jobs; do wait "$job" || failed=1; done
      if [ -n "$importers" ]; then
        echo "LEFT OUT: the packages that import the change, which IMPORTERS=all tests too:" $importers
      fi
      exit $failed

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
        go test -count 1 -tags machine -timeout 90m -v -run '^TestMachine$' ./testbed

  kubernetes:
    desc: Build the Kubernetes of the test-bed (once, takes some minutes), as "testbed up --kubernetes" does
    cmd: go run ./cmd/clustermesh testbed kubernetes build

  test:kubernetes:
    desc: "Kubernetes' own tests of a network, all that apply to Causeway, in a cluster of six nodes (root)"
    summary: |
      Prints a line for each test, and at the end how many were left out and why. Fails if one fails twice, or skips itself.

      By name, a regular expression:  go tool task test:kubernetes -- session affinity
    dir: testbed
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
    dir: testbed
    cmd: go test -count 1 -vet=off -tags promises -parallel 2 -timeout 3h -v -run '^TestPolicySuite{{.CLI_ARGS}}'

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
    desc: Vet, staticcheck and the import rules
    cmds:
      - go vet ./...
      - go vet -tags machine,promises ./testbed
      - go tool staticcheck ./...
      - go test -count=1 .
      - |
        if grep -rn --include='*_test.go' 'synctest\.Test(' .; then
          echo "call bubble.Test instead: testbed/bubble says why"
          exit 1
        fi
      # A module of its own; with the flags that it is built with, so that nothing is compiled again.
      - cd testbed/kubernetes && CGO_ENABLED=0 go vet -trimpath ./...
      - cd deploy/package && go vet .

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
      - |
        tar --exclude=./.git --exclude=./.task -cf - . | tar -xf - -C "$COPY"
        (cd "$COPY" && go generate ./...)
        for dir in datapath clustermesh/peering deploy/helm docs/use; do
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
    env:
      CAUSEWAY_PROMISES: 1
    cmd: |
      go test -count 1 -vet=off -tags promises -parallel 1 -timeout 1h -v -run \
        '^Test(Promises|Join|JoinAndLeaveAgainAndAgain|PeerGoneForGood|StoreAwayUnderTraffic|NothingInTheClear|L7|NarrowPathIsNoProblem|PathNarrowsUnderTransfer|KubernetesPropagation|SameRanges|Scenarios|ScenariosWithSameRanges|PolicyPropagation|PolicyCostOfRequests|PoliciesOfNames|PoliciesOfNewPods)$' ./testbed |
        awk -F '\t' '
          BEGIN { form = "%-85s %-16s %-12s %s\n"; printf form, "PROMISE", "CLAIMED", "MEASURED", "" }
          /PROMISE\t/ { printf form, $2, $3, $4, $5; fflush(); next }
          { said[++n] = $0 }
          /^(--- )?FAIL/ { failed = 1 }
          END { if (failed) for (i = 1; i <= n; i++) if (said[i] !~ /^=== /) print said[i] }'

  bench:
    desc: "Throughput pod to pod across clusters, beside a plain kernel VXLAN device (root)"
    summary: |
      Sends TCP from a pod of one cluster to a pod of another, through Causeway's programs and over a plain VXLAN device
      with the kernel's routing on the same underlay. The runs alternate, so that what else the machine does
      meets both. Prints each run, both medians, and the median of the rounds' ratios; fails if that is below 0.95.

      More rounds, or longer ones:  go tool task bench ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {OURS: causeway, OURS_IS: Causeway, BESIDE: plain-vxlan, BESIDE_IS: plain VXLAN, LEAST: "0.95"}

  bench:ranges:
    desc: "Throughput between clusters that have the same ranges, beside clusters that do not (root)"
    summary: |
      As bench, but with local names and without. Fails below 0.97.

      More rounds, or longer ones:  go tool task bench:ranges ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {OURS: same-ranges, OURS_IS: One range, BESIDE: causeway, BESIDE_IS: two ranges, LEAST: "0.97"}

  bench:policy:
    desc: "Throughput between pods that have 1,000 rules each, beside pods without a policy (root)"
    summary: |
      As bench. Fails below 0.95.

      More rounds, or longer ones:  go tool task bench:policy ROUNDS=21 TIME=5s
    cmds:
      - task: throughput
        vars: {OURS: policy, OURS_IS: A policy, BESIDE: causeway, BESIDE_IS: no policy, LEAST: "0.95"}

  throughput:
    internal: true
    vars:
      ROUNDS: '{{.ROUNDS | default 9}}'
      TIME: '{{.TIME | default "4s"}}'
    env:
      WORK:
        sh: mktemp -d -t causeway-bench.XXXXXX
    cmds:
      - defer: rm -rf "$WORK"
      - go test -c -o "$WORK/datapath.test" ./datapath
      - |
        # measure prints the Gbit/s of both.
        measure() {
          "$WORK/datapath.test" -test.run '^$' -test.bench '^BenchmarkThroughput$/{{.OURS}}' -test.benchtime {{.TIME}} >"$WORK/out" || {
            cat "$WORK/out" >&2
            exit 1
          }
          awk '/ns\/op/ { for (i = 2; i <= NF; i++) of[$i] = $(i - 1); print of["{{.OURS}}"], of["{{.BESIDE}}"] }' "$WORK/out"
        }
        # median COLUMN prints that of all rounds so far.
        median() { sort -n -k "$1,$1" "$WORK/all" | awk -v c="$1" '{ v[NR] = $c } END { print (v[int((NR + 1) / 2)] + v[int(NR / 2) + 1]) / 2 }'; }

        printf 'round  %9s   %11s   ratio   (Gbit/s, TCP, one stream)\n' '{{.OURS_IS}}' '{{.BESIDE_IS}}'
        for round in $(seq {{.ROUNDS}}); do
          both=$(measure)
          echo "$round $both" | awk '{ printf "%d %.2f %.2f %.3f\n", $1, $2, $3, $2 / $3 }' >>"$WORK/all"
          tail -n 1 "$WORK/all" | awk '{ printf "%5d   %8.2f   %11.2f   %5.2f\n", $1, $2, $3, $4 }'
        done
        awk -v ours=$(median 2) -v beside=$(median 3) -v ratio=$(median 4) 'BEGIN {
          printf "median  %8.2f   %11.2f   %5.2f\n", ours, beside, ratio
          printf "{{.OURS_IS}} does %.2f of {{.BESIDE_IS}} (at least {{.LEAST}} is wanted)\n", ratio
          exit ratio < {{.LEAST}}
        }'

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
        vars: {OURS: encrypted, OURS_IS: Causeway, BESIDE: bare-wireguard, BESIDE_IS: a bare WireGuard tunnel, LEAST: "0.95"}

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
      - go test -c -o "$WORK/datapath.test" ./datapath
      - |
        # measure N prints the microseconds of a connection beside N services balanced at L7.
        measure() {
          "$WORK/datapath.test" -test.run '^$' -test.bench "Connect/beside-$1-at-L7\$" -test.benchtime 200ms >"$WORK/out" || {
            cat "$WORK/out" >&2
            exit 1
          }
          awk '/ns\/op/ { printf "%.1f\n", $3 / 1000 }' "$WORK/out"
        }
        # median COLUMN prints that of all rounds so far.
        median() { sort -n -k "$1,$1" "$WORK/all" | awk -v c="$1" '{ v[NR] = $c } END { print (v[int((NR + 1) / 2)] + v[int(NR / 2) + 1]) / 2 }'; }

        echo "A connection to an L4 service, µs"
        echo " round   alone   beside 1000 at L7   ratio"
        row() { awk '{ printf "%6s %7.1f %19.1f %7.2f\n", $1, $2, $3, $4 }'; }
        for round in $(seq {{.ROUNDS}}); do
          # Who is first changes, so that neither always meets what the other left warm.
          if [ $((round % 2)) = 1 ]; then
            alone=$(measure 0)
            beside=$(measure 1000)
          else
            beside=$(measure 1000)
            alone=$(measure 0)
          fi
          echo "$round $alone $beside" | awk '{ print $0, $3 / $2 }' >>"$WORK/all"
          tail -n 1 "$WORK/all" | row
        done
        echo "median $(median 2) $(median 3) $(median 4)" | row
        echo "L4 takes $(median 4 | awk '{ printf "%.2f", $1 }') of its time beside services of L7"
        echo
      - "\"$WORK/l7bench\" -clustermesh \"$WORK/clustermesh\" -rounds {{.ROUNDS}} -time {{.TIME}} -idle {{.IDLE}} -proxy '{{.PROXY}}'"

  soak:
    desc: "What takes longer than CI may: long scenarios, faults under traffic, and the fuzzers (root)"
    summary: |
      Runs the scenarios for as long as they say "in a soak", as 10 minutes at 5 % loss on all links; gives each fuzz target some time and property tests new seeds; and
      repeats the end-to-end tests of faults under traffic. An hour by default:

        go tool task soak ROUNDS=100 FUZZ=10m

      One scenario alone:  CAUSEWAY_SOAK=1 go test -v -run TestScenarios/loss-5 -timeout 1h ./testbed
    vars:
      ROUNDS: '{{.ROUNDS | default 10}}'
      FUZZ: '{{.FUZZ | default "1m"}}'
    cmds:
      - CAUSEWAY_SOAK=1 go test -count 1 -v -run '^TestScenarios$' -timeout 24h ./testbed
      - |
        for package in $(go list ./...); do
          for target in $(go test -list '^Fuzz' $package | grep '^Fuzz' || true); do
            echo "=== $package $target for {{.FUZZ}}"
            go test -run '^$' -fuzz "^$target\$" -fuzztime {{.FUZZ}} $package
          done
        done
      - go test -count {{.ROUNDS}} -timeout 24h ./clustermesh/gossip ./lb/l7/balance
      - go test -count {{.ROUNDS}} -timeout 24h ./testbed ./cmd/clustermesh ./kvstore
