package kubeadm

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"causeway/internal/wait"
	"causeway/testbed/internal/host"
)

// Output runs a command and returns its trimmed standard output. An error
// quotes all that the command printed.
func Output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	if err != nil {
		// What precedes "--" only enters the bed.
		args := cmd.Args[slices.Index(cmd.Args, "--")+1:]
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, stdout, &stderr)
	}
	return strings.TrimSpace(string(stdout)), err
}

func run(ctx context.Context, program string, args ...string) error {
	_, err := Output(exec.CommandContext(ctx, program, args...))
	return err
}

// command returns a command that runs in one of the bed's cgroups, so that Down
// ends it. enter is a program with arguments that executes what follows "--".
func (b *Bed) command(ctx context.Context, cgroup string, enter, args []string) *exec.Cmd {
	join := []string{"join", filepath.Join(b.cgroup, cgroup)}
	cmd := exec.CommandContext(ctx, b.Path("bin/nodetool"), slices.Concat(join, enter, []string{"--"}, args)...)

	// Shells and nsenter fork, so cancellation must kill their children too.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Minute
	return cmd
}

func enterNetwork(namespace string) []string {
	return []string{"nsenter", "--net=" + host.NetnsPath(namespace)}
}

// startDaemon starts a command that runs until its cgroup is killed.
func (b *Bed) startDaemon(cmd *exec.Cmd) error {
	log, err := os.OpenFile(b.Path("daemons.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	if err := cmd.Start(); err != nil {
		return err
	}
	go cmd.Wait() // only to reap it
	return nil
}

// debianProgram returns the command line that runs a program of the nodes' root
// file system on the machine, whose own libraries may be older.
func (b *Bed) debianProgram(program string, args ...string) []string {
	libraries := filepath.Join(b.cache.debian(), libraryDir)
	loader := filepath.Join(libraries, "ld-linux-x86-64.so.2")
	return append([]string{loader, "--library-path", libraries, filepath.Join(b.cache.debian(), program)}, args...)
}

func endCgroup(ctx context.Context, dir string) error {
	if err := host.KillCgroup(ctx, dir); err != nil {
		return err
	}
	return host.RemoveCgroup(ctx, dir)
}

// await polls until a daemon passes a check.
func (b *Bed) await(ctx context.Context, what string, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for {
		err := check()
		if err == nil {
			return nil
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			log, _ := os.ReadFile(b.Path("daemons.log"))
			return fmt.Errorf("%s did not start: %w\n%s", what, err, log)
		}
	}
}
