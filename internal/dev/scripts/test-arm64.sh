#!/usr/bin/env bash
# Loads the BPF programs and runs the demo on Debian's arm64 kernel, in an emulated machine.
source internal/dev/scripts/lib.sh

export CGO_ENABLED=0 # The machine has no shared libraries.

need "qemu is missing: apt-get install --no-install-recommends qemu-system-arm" qemu-system-aarch64
need "the kernel comes from Debian's packages, and apt-get or dpkg is missing" apt-get dpkg
make_work arm64

# With lists of its own, apt leaves the host's settings as they are.
mkdir -p "$WORK/lists/partial"
apt=(-qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o APT::Sandbox::User=root
    -o "Dir::State::Lists=$WORK/lists" -o Dir::State::Status=/dev/null -o "Dir::Cache=$WORK")
apt-get "${apt[@]}" update
package=$(apt-cache "${apt[@]}" depends "${KERNEL:-linux-image-cloud-arm64}" |
    awk '$1 == "Depends:" && $2 ~ /^linux-image-[0-9]/ { print $2 }')

echo "downloading $package"
(cd "$WORK" && apt-get "${apt[@]}" download "$package" busybox-static)
dpkg -x "$WORK/$package"_*.deb "$WORK/kernel"
dpkg -x "$WORK"/busybox-static_*.deb "$WORK/busybox"
busybox=$(find "$WORK/busybox" -type f -path '*/bin/busybox')

flags=(-trimpath -tags disable_pgv -ldflags=-w)
go build "${flags[@]}" -o "$WORK/vm" ./testbed/vm
GOARCH=arm64 go build "${flags[@]}" -o "$WORK/init" ./testbed/vm
GOARCH=arm64 go build "${flags[@]}" -o "$WORK/clustermesh" ./cmd/clustermesh
GOARCH=arm64 go test "${flags[@]}" -vet=off -c -o "$WORK/datapath" ./datapath

vm=("$WORK/vm" -arm64 "$WORK/init" -busybox "$busybox" -memory 4096 -kernel "$WORK/kernel")
NO_COLOR=1 "${vm[@]}" -env NO_COLOR "$WORK/clustermesh" demo
CI=true "${vm[@]}" "$WORK/datapath" -test.v -test.run '^TestProgramsLoad$'
