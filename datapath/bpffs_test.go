package datapath_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/datapath"
)

func TestLoadMountsBPFFS(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	cfg := n.config

	n.ns.do(t, func() {
		// A private, empty /sys/fs/bpf, as on a kind node.
		must(t, unix.Unshare(unix.CLONE_NEWNS))
		must(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""))
		if t.Failed() {
			return
		}
		must(t, unix.Mount("none", "/sys/fs/bpf", "tmpfs", unix.MS_RDONLY, ""))

		cfg.PinDir = "/sys/fs/bpf/causeway"
		d, err := datapath.Load(cfg)
		if err != nil {
			t.Error(err)
			return
		}
		must(t, d.Close())
		_, err = os.Stat("/sys/fs/bpf/causeway/endpoints")
		must(t, err)

		cfg.PinDir = t.TempDir()
		must(t, os.WriteFile(filepath.Join(cfg.PinDir, "data"), nil, 0o600))
		if _, err := datapath.Load(cfg); err == nil || !strings.Contains(err.Error(), "would hide the files") {
			t.Errorf("loading into a directory with files: %v", err)
		}
	})
}
