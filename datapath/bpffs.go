package datapath

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// standardBPFFS is where systemd mounts a BPF file system, except in a container.
const standardBPFFS = "/sys/fs/bpf"

// mountBPFFS mounts a BPF file system for pinDir, unless that is already on one. In a
// pod, the volume's propagation takes the mount to the node, where it outlives the agent.
func mountBPFFS(pinDir string) error {
	mounted, err := isOnBPFFS(pinDir)
	if mounted || err != nil {
		return err
	}

	at := filepath.Clean(pinDir)
	if strings.HasPrefix(at, standardBPFFS+"/") {
		at = standardBPFFS
	}

	if err := os.MkdirAll(at, 0o700); err != nil {
		return fmt.Errorf("create a mount point for the BPF file system: %w", err)
	}

	entries, err := os.ReadDir(at)
	if err != nil {
		return fmt.Errorf("check the mount point for the BPF file system: %w", err)
	}

	if len(entries) > 0 {
		return fmt.Errorf("%s is not on a BPF file system, and mounting one would hide the files in %s: "+
			"set bpffs in the configuration to an empty directory", pinDir, at)
	}

	err = unix.Mount("bpf", at, "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0700")
	if err != nil {
		return fmt.Errorf("mount a BPF file system at %s: %w; run \"mount -t bpf bpf %[1]s\" on the node", at, err)
	}
	return nil
}

// isOnBPFFS reports whether a directory is on a BPF file system, or would be once created.
func isOnBPFFS(dir string) (bool, error) {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	if errors.Is(err, unix.ENOENT) && dir != filepath.Dir(dir) {
		return isOnBPFFS(filepath.Dir(dir))
	}
	if err != nil {
		return false, fmt.Errorf("find the file system of %s: %w", dir, err)
	}
	return uint32(st.Type) == unix.BPF_FS_MAGIC, nil
}
