//go:build linux && !client && !image

package main

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// demoDir returns a state directory, and checks that the demo leaves nothing behind.
func demoDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir() + "/demo"
	t.Cleanup(func() {
		if err := testbed.Clean(context.Background(), dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func checkNothingLeft(t *testing.T, dir string) {
	t.Helper()
	left, err := testbed.Leftovers(dir)
	if err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// startDemo starts a demo process, waits for the given output, and returns the
// rest of the output.
func startDemo(t *testing.T, dir, until string) (*exec.Cmd, io.ReadCloser) {
	t.Helper()
	// A child inherits an ignored SIGHUP, as under nohup.
	hangUps := make(chan os.Signal, 1)
	signal.Notify(hangUps, syscall.SIGHUP)
	t.Cleanup(func() { signal.Stop(hangUps) })
	cmd := exec.Command("/proc/self/exe", "demo", "--dir", dir)
	cmd.Args[0] = "clustermesh"
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	line := ""
	for b := make([]byte, 1); !strings.Contains(line, until); line += string(b) {
		if _, err := io.ReadFull(out, b); err != nil {
			t.Fatalf("the demo ended after printing %q, without %q", line, until)
		}
	}
	return cmd, out
}

func TestDemoRecoversFromKilledRun(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	testenv.Bed(t)
	dir := demoDir(t)
	cmd, _ := startDemo(t, dir, "delete east's servers")
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if left, _ := testbed.Leftovers(dir); len(left) == 0 {
		t.Fatal("the killed demo left nothing, so there is nothing to test")
	}

	got := runCLI(t, nil, "demo", "-o", "json", "--dir", dir, "--requests", "60", "--samples", "10")
	if got.code != cli.ExitOK || got.err != "" || strings.Count(got.out, "\n") != 1 {
		t.Fatalf("got %+v", got)
	}
	var r testbed.DemoResult
	if err := json.Unmarshal([]byte(got.out), &r); err != nil {
		t.Fatal(err)
	}
	if !r.OK || !r.CleanedUp || r.Clusters != 2 || r.Nodes != 4 || r.Pods != 6 || r.SetupMS <= 0 || r.Propagation.Samples != 10 || r.Propagation.P99 <= 0 {
		t.Errorf("got %+v", r)
	}
	checkDemoTraffic(t, r.Traffic)
	checkDemoGRPC(t, r)
	checkNothingLeft(t, dir)
}

func checkDemoGRPC(t *testing.T, r testbed.DemoResult) {
	t.Helper()
	if len(r.GRPC) != 2 || r.Failover == nil {
		t.Fatalf("got %+v", r)
	}

	l4 := r.GRPC[0]
	l7 := r.GRPC[1]
	if len(l4.Servers) != 1 || l7.By["east"] == 0 || l7.By["west"] == 0 || l4.Failed+l7.Failed > 0 {
		t.Errorf("got %+v", r.GRPC)
	}
	if r.Failover.Killed != "west" || r.Failover.RemovedMS <= 0 || r.Failover.By["east"] <= r.Failover.By["west"] {
		t.Errorf("got %+v", r.Failover)
	}
	if c := r.Failover.L4; c.Failed > 0 || c.SlowestMS <= 0 || c.By["west"] == 0 || c.By["east"] <= c.By["west"] {
		t.Errorf("L4 connections while west died: got %+v", c)
	}
}

func checkDemoTraffic(t *testing.T, traffic []testbed.DemoTraffic) {
	t.Helper()
	var phases []string
	for _, row := range traffic {
		phases = append(phases, row.Phase+" "+row.Client)
		eastServes := row.Phase != "east-down"
		if row.Requests != 60 || row.Failed != 0 || row.By["east"]+row.By["west"] != 60 || (row.By["east"] > 0) != eastServes {
			t.Errorf("got %+v", row)
		}
	}
	if got, want := strings.Join(phases, ", "), "both east, both west, east-down east, east-down west, restored east, restored west"; got != want {
		t.Errorf("got phases %s", got)
	}
}

func TestDemoStoppedLeavesNothing(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	testenv.Bed(t)
	for name, stop := range map[string]func(*exec.Cmd, io.Closer){
		"Ctrl-C": func(cmd *exec.Cmd, _ io.Closer) { _ = cmd.Process.Signal(syscall.SIGINT) },
		"Ctrl-C twice": func(cmd *exec.Cmd, _ io.Closer) {
			_ = cmd.Process.Signal(syscall.SIGINT)
			_ = cmd.Process.Signal(syscall.SIGINT)
		},
		"terminal closed": func(cmd *exec.Cmd, _ io.Closer) { _ = cmd.Process.Signal(syscall.SIGHUP) },
		"nobody reads on": func(_ *exec.Cmd, out io.Closer) { _ = out.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			dir := demoDir(t)
			cmd, out := startDemo(t, dir, "start servers")
			stop(cmd, out)
			_, _ = io.Copy(io.Discard, out) // until the demo ends, or is closed
			_ = cmd.Wait()
			if code := cmd.ProcessState.ExitCode(); code != cli.ExitInterrupted {
				t.Errorf("got exit code %d, want %d", code, cli.ExitInterrupted)
			}
			checkNothingLeft(t, dir)
		})
	}
}
