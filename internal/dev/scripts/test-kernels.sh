#!/usr/bin/env bash
# Runs tests on Debian's kernels in virtual machines. The arguments are for go test.
# "go tool task --summary test:kernels" describes it.
source internal/dev/scripts/lib.sh

: "${KERNELS:=linux-image-cloud-amd64 linux-image-6.12-cloud-amd64}"
: "${PACKAGES:=./datapath ./tunnel/host ./tunnel/underlay ./tunnel/vxlan ./tunnel/wireguard ./tunnel/transit/relay ./internal/companion ./testbed/e2e}"
: "${RUN:=.}"
: "${KVM:=true}"
export CGO_ENABLED=0 # The machines have no shared libraries.

# unpack PACKAGE DIRECTORY downloads a Debian package, without installing it.
unpack() {
    (cd "$WORK" && apt-get -qq -o APT::Sandbox::User=root download "$1")
    dpkg -x "$WORK/$1"_*.deb "$2"
}

need "qemu is missing: apt-get install --no-install-recommends qemu-system-x86" qemu-system-x86_64
need "the kernels come from Debian's packages, and apt-get or dpkg is missing" apt-get dpkg
make_work kernels
go build -o "$WORK/vm" ./testbed/vm

mkdir "$WORK/kernels"
for meta in $KERNELS; do
    apt-cache show "$meta" >/dev/null 2>&1 || apt-get -qq update
    package=$(apt-cache depends "$meta" | awk '$1 == "Depends:" && $2 ~ /^linux-image-[0-9]/ && !found++ { print $2 }') || true
    [ -n "$package" ] || fail "unknown Debian package $meta: run apt-get update, or choose other kernels with KERNELS=…"

    echo "downloading $package"
    unpack "$package" "$WORK/kernels/$package"
done
unpack busybox-static "$WORK/busybox"
vm="$WORK/vm -busybox $(find "$WORK/busybox" -type f -path '*/bin/busybox')"

failed=
for kernel in "$WORK"/kernels/*; do
    name=$(basename "$kernel")
    echo "=== $name"
    kvm=$KVM
    if [ "$kvm" != true ] || ! "$WORK/vm" -kernel "$kernel" -probe-kvm; then
        kvm=false
        echo "emulating the machine"
    fi

    for package in $PACKAGES; do
        short=false
        run=$RUN
        if [ "$package" = ./datapath ] && [ "$run" = . ]; then
            short=true
            case "$kvm $name" in "false linux-image-6.12"*) run=TestProgramsLoad ;; esac
        fi

        more=
        if [ "$package" = ./testbed/e2e ]; then
            [ "$run" != . ] || run='TestKernelWireGuard|TestFloodCauses|TestPodsStartBeside|TestNarrowPathWithin|TestCompactTCPWithoutAPeer'
            go build -o "$WORK/clustermesh" ./cmd/clustermesh
            more="-slow-clock -memory 4096"
            for program in "$WORK/clustermesh" ip nft curl haproxy wg; do
                more="$more -program $program"
            done
        fi

        go test -count 1 -p 1 -parallel 1 -vet=off -timeout 170m -v -short=$short -run "$run" \
            -exec "$vm $more -timeout 3h -kvm=$kvm -kernel $kernel" "$package" "$@" ||
            failed="$failed $name:$package"
    done
done
[ -z "$failed" ] || fail "failed on:$failed"
