// Package clibed drives a test-bed through a clustermesh binary, so that a benchmark can
// measure any build as its users would.
package clibed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"causeway/internal/wait"
)

// Bed is a test-bed.
type Bed struct{ program, dir string }

// New returns a benchmark's test-bed, which the caller starts in Dir.
func New(program, name string) *Bed {
	return &Bed{program: program, dir: filepath.Join("/run", "causeway-bench-"+name)}
}

// Dir is the test-bed's state directory.
func (b *Bed) Dir() string { return b.dir }

// Socket is that of the agent of CLUSTER/NODE.
func (b *Bed) Socket(node string) string { return filepath.Join(b.dir, node, "agent.sock") }

// Run starts a test-bed with the flags of "testbed up", calls use, and removes the test-bed.
func Run(ctx context.Context, program, name string, flags []string, use func(*Bed) error) (err error) {
	b := New(program, name)
	defer func() {
		_, failed := Output(b.Testbed(context.WithoutCancel(ctx), "down"))
		err = errors.Join(err, failed)
	}()

	if _, err := Output(b.Testbed(ctx, append([]string{"up"}, flags...)...)); err != nil {
		return err
	}
	return use(b)
}

// Testbed returns a "clustermesh testbed" command.
func (b *Bed) Testbed(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, b.program, append([]string{"testbed", "--dir", b.dir}, args...)...)
}

// CLI returns a clustermesh command for the agent of CLUSTER/NODE.
func (b *Bed) CLI(ctx context.Context, node string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, b.program, args...)
	cmd.Env = append(os.Environ(), "CAUSEWAY_SOCKET="+b.Socket(node))
	return cmd
}

// Apply passes a manifest to "KIND apply".
func (b *Bed) Apply(ctx context.Context, node, kind, manifest string) error {
	cmd := b.CLI(ctx, node, kind, "apply", "-f", "-")
	cmd.Stdin = strings.NewReader(manifest)
	_, err := Output(cmd)
	return err
}

// RunPod starts a pod with the label app=APP, and returns its IP.
func (b *Bed) RunPod(ctx context.Context, node, name, app string, command ...string) (string, error) {
	args := append([]string{"pod", "run", node, name, "--labels", "app=" + app, "--"}, command...)
	out, err := Output(b.Testbed(ctx, args...))
	return strings.TrimSpace(out), err
}

// ServiceIP returns the cluster IP of a Service in the default namespace.
func (b *Bed) ServiceIP(ctx context.Context, node, name string) (string, error) {
	out, err := Output(b.CLI(ctx, node, "service", "list", name, "-o", "json"))
	if err != nil {
		return "", err
	}

	var services []struct {
		Declared []struct{ ClusterIPs []string }
	}
	if json.Unmarshal([]byte(out), &services) != nil || len(services) != 1 || len(services[0].Declared) == 0 {
		return "", fmt.Errorf("service list %s printed %.500s", name, out)
	}
	return services[0].Declared[0].ClusterIPs[0], nil
}

// Process returns the PID of the test-bed's process that runs a clustermesh command, and names
// a file of CLUSTER or CLUSTER/NODE.
func (b *Bed) Process(command, place string) (int, error) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range files {
		line, _ := os.ReadFile(file) // The process may have ended.
		args := strings.Split(string(line), "\x00")
		if len(args) > 1 && args[1] == command && strings.Contains(string(line), filepath.Join(b.dir, place)+"/") {
			return strconv.Atoi(filepath.Base(filepath.Dir(file)))
		}
	}
	return 0, fmt.Errorf("%s runs no %s", place, command)
}

// CPU returns the CPU time of all threads of a process.
func CPU(pid int) (total time.Duration, err error) {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	if len(files) == 0 {
		return 0, fmt.Errorf("process %d has ended", pid)
	}

	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // The thread has ended.
		}
		var running time.Duration
		if _, err := fmt.Sscan(string(text), &running); err != nil {
			return 0, fmt.Errorf("reading %s: %w", file, err)
		}
		total += running
	}
	return total, nil
}

// Eventually repeats try until it succeeds, and returns its last error after the timeout.
func Eventually(ctx context.Context, timeout time.Duration, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := try()
		if err == nil || !wait.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// Output runs a command. Its error has what the command printed.
func Output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return string(out), fmt.Errorf("%v: %w\n%.2000s%s", cmd, err, out, &stderr)
	}
	return string(out), nil
}
