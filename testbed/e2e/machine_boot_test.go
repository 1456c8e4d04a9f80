//go:build machine

package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
	"causeway/testbed/internal/qemu"

	"github.com/vishvananda/netlink"
)

// machineNumber is the VM's node number, which determines its addresses.
const machineNumber = 40

// Without tsc=reliable the kernel falls back to the HPET. Each reading of the clock is then a
// system call and an emulated device access, which took over half of the machine's time.
// Context switches are the next largest cost, so timers are coarse, and the Go programs that
// systemd starts use one thread.
const machineKernelFlags = "root=/dev/vda rw console=ttyS0 panic=-1 systemd.show_status=no " +
	"tsc=reliable clocksource=tsc mitigations=off init_on_alloc=0 highres=off systemd.setenv=GOMAXPROCS=1"

// bootMachine starts a VM that is attached to the underlay and the public
// network, like a node. It stops with the test-bed. The result is the path of
// its console log.
func bootMachine(t *testing.T, b *testbed.Bed, c *testbed.ClusterState, disk, root string, config machineConfig) (console string) {
	t.Helper()
	kernels, _ := filepath.Glob(filepath.Join(root, "boot/vmlinuz-*"))
	initrds, _ := filepath.Glob(filepath.Join(root, "boot/initrd.img-*"))
	if len(kernels) != 1 || len(initrds) != 1 {
		t.Fatalf("the machine's Debian has the kernels %q and %q, want one of each", kernels, initrds)
	}
	underlay, err := machineTap(b.Internals().UnderlayNS(), "machine")
	if err != nil {
		t.Fatal(err)
	}
	defer underlay.Close()
	public, err := machineTap(b.Internals().WorldNS(), "machine")
	if err != nil {
		t.Fatal(err)
	}
	defer public.Close()
	console, shell := b.Internals().Path("machine.log"), b.Internals().Path("machine.sock")
	cgroup := filepath.Join(mustState(t, b).CgroupRoot, c.Name, config.Name)
	if err := host.MakeCgroup(cgroup); err != nil {
		t.Fatal(err)
	}
	noKVM := qemu.ProbeKVM(t.Context(), kernels[0])
	if noKVM != nil {
		t.Logf("emulating the machine: %v", noKVM)
	}
	args := append(qemu.CPUFlags(noKVM == nil),
		"-smp", "2", "-m", "3072", "-nodefaults", "-display", "none", "-no-reboot",
		"-kernel", kernels[0], "-initrd", initrds[0], "-append", machineKernelFlags,
		"-drive", "file="+disk+",format=raw,if=virtio,cache=unsafe",
		"-netdev", "tap,id=underlay,fd=3", "-device", "virtio-net-pci,netdev=underlay,mac="+config.UnderlayMAC,
		"-netdev", "tap,id=public,fd=4", "-device", "virtio-net-pci,netdev=public,mac="+config.PublicMAC,
		"-device", "virtio-rng-pci",
		"-serial", "file:"+console, "-serial", "unix:"+shell+",server=on,wait=off")
	err = b.Internals().Spawn(cgroup, b.Internals().Path("machine-qemu.log"), []*os.File{underlay, public},
		append([]string{qemu.Program}, args...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("the machine boots; its console is %s, and a root shell is at %s", console, shell)
	t.Cleanup(func() {
		// QEMU 7.2 with two CPUs sometimes hangs at an instruction that the kernel
		// has just patched. The trace tells that from a fault of Causeway's.
		text, _ := os.ReadFile(console)
		if i := bytes.Index(text, []byte("watchdog: BUG: soft lockup")); t.Failed() && i >= 0 {
			t.Logf("the machine's kernel hung:\n%s", text[i:min(len(text), i+4000)])
		}
	})
	return console
}

// machineTap creates a TAP interface on a namespace's bridge and returns its file.
func machineTap(ns, port string) (*os.File, error) {
	var file *os.File
	err := host.InNS(ns, func() error {
		br, err := netlink.LinkByName(plan.BridgeName)
		if err != nil {
			return err
		}
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MasterIndex = port, br.Attrs().Index
		link := &netlink.Tuntap{LinkAttrs: attrs, Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR, Queues: 1, NonPersist: true}
		if err := netlink.LinkAdd(link); err != nil {
			return err
		}
		file = link.Fds[0]
		return netlink.LinkSetUp(link)
	})
	if err != nil {
		return nil, fmt.Errorf("making a port for the machine in %s: %w", ns, err)
	}
	return file, nil
}
