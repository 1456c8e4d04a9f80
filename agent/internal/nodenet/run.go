package nodenet

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const (
	// nodeRoot is the node's file system, because an agent's pod has its PID namespace.
	nodeRoot = "/proc/1/root"
	// maxOutput is in bytes. kube-proxy's rules for a large cluster exceed it.
	maxOutput  = 8 << 20
	runTimeout = 10 * time.Second
)

// runOnNode returns a program's output. The agent's image has no programs, so it may be the node's.
func runOnNode(ctx context.Context, program string, args ...string) ([]byte, error) {
	root, path, err := findProgram(program)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root}
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	output, _ := io.ReadAll(io.LimitReader(pipe, maxOutput)) // Wait reports a failure.
	if len(output) == maxOutput {
		cancel()
		_ = cmd.Wait()
		return append(output, "\n[truncated]\n"...), nil
	}
	if err := cmd.Wait(); err != nil {
		return nil, fmt.Errorf("%s: %w: %.500s", program, err, output)
	}
	return output, nil
}

// findProgram returns a path below a root, which is empty for the agent's own.
func findProgram(program string) (root, path string, err error) {
	for _, root := range []string{"", nodeRoot} {
		for _, dir := range []string{"/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin"} {
			// An absolute symbolic link resolves only after the chroot.
			path := filepath.Join(dir, program)
			if _, err := os.Lstat(root + path); err == nil {
				return root, path, nil
			}
		}
	}
	return "", "", fmt.Errorf("%s is not installed on the node: %w", program, exec.ErrNotFound)
}
