#!/usr/bin/env bash
# Installs Debian 12 in the directory BASE unless it exists, and runs TestMachine on it.
source internal/dev/scripts/lib.sh

packages=systemd,systemd-sysv,udev,dbus,iproute2,iptables,nftables,kmod,procps,conntrack,containerd,runc
packages+=,containernetworking-plugins,busybox-static,ca-certificates,linux-image-cloud-amd64

need "a program is missing: apt-get install --no-install-recommends qemu-system-x86 debootstrap e2fsprogs" \
    qemu-system-x86_64 debootstrap mke2fs
case ${PART:=} in
"" | CLI | Helm | package) ;;
*) fail "unknown PART $PART: use CLI, Helm or package" ;;
esac
make_work machine

MACHINE_BASE=$(realpath -m "${BASE:-$WORK/base}")
export MACHINE_BASE
if [ ! -e "$MACHINE_BASE" ]; then
    echo "installing Debian in $MACHINE_BASE"
    debootstrap --variant=minbase --include="$packages" bookworm "$WORK/part" >"$WORK/log" || fail "$(tail "$WORK/log")"
    mv "$WORK/part" "$MACHINE_BASE"
fi

go test -count 1 -tags machine -timeout 2h -v -run "^TestMachine\$/$PART" ./testbed/e2e
