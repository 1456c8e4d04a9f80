// Command probebench measures the probes and the CPU time of a node's path
// checks. It needs root; see "go tool task bench:probes".
//
// Each scenario has three processes, so that only the checker's CPU time counts:
//
//   - The node runs the datapath and a Checker in its own network namespace.
//   - The responder, in another namespace, plays all remote nodes.
//   - The client sends traffic from the node's namespace.
//
// The namespaces are connected only to each other, and end with the processes.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/datapath"
)

// targetCPU is the most that a scenario may use, in percent of one core.
const targetCPU = 1.0

// scenario is a workload.
type scenario struct {
	Name string
	// Nodes is the number of remote nodes. The first WithBackends have a backend.
	Nodes, WithBackends int
	// Traffic is "tcp" or "udp" to send to each node once a second, or empty.
	Traffic string
	// Cut is the number of nodes that stop responding during the warm-up.
	Cut int
	// Churn makes the targets table change continuously.
	Churn bool
}

var scenarios = []scenario{
	{Name: "1 node, no traffic", Nodes: 1, WithBackends: 1},
	{Name: "1,000 nodes, no traffic", Nodes: 1000, WithBackends: 1000},
	{Name: "1,000 nodes, TCP", Nodes: 1000, WithBackends: 1000, Traffic: "tcp"},
	{Name: "1,000 nodes, one-way UDP", Nodes: 1000, WithBackends: 1000, Traffic: "udp"},
	{Name: "1,000 nodes, TCP, 100 cut off", Nodes: 1000, WithBackends: 1000, Traffic: "tcp", Cut: 100},
	// With few backends, the search for nodes that have some visits every node.
	{Name: "9,000 nodes, changing backends", Nodes: 9000, WithBackends: 100, Churn: true},
}

// job is the argument of a child process.
type job struct {
	scenario
	WarmUp, Measure time.Duration
	// Cgroup and Dir are empty directories, which the parent removes.
	Cgroup, Dir string
}

// result is the output of a node process.
type result struct {
	// Probes is per second, and CPU is in percent of one core.
	Probes, CPU float64
}

// roleVariable names the role of a child process.
const roleVariable = "CAUSEWAY_PROBEBENCH_ROLE"

func main() {
	run := compare
	if role := os.Getenv(roleVariable); role != "" {
		run = func() error { return runChild(role) }
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "probebench:", err)
		os.Exit(1)
	}
}

func runChild(role string) error {
	run := map[string]func(job) error{"node": runNode, "responder": runResponder, "client": runClient}[role]
	if run == nil || len(os.Args) != 2 {
		return fmt.Errorf("%s is only for child processes: unset it", roleVariable)
	}
	var j job
	if err := json.Unmarshal([]byte(os.Args[1]), &j); err != nil {
		return err
	}
	return run(j)
}

// child returns a command that runs a role in new namespaces of the given kinds.
// It is killed when this process exits.
func child(ctx context.Context, role string, j job, namespaces uintptr) *exec.Cmd {
	arg, _ := json.Marshal(j) // never fails
	cmd := exec.CommandContext(ctx, "/proc/self/exe", string(arg))
	// The agent also runs with GOMAXPROCS=1 until it is busy.
	cmd.Env = append(os.Environ(), roleVariable+"="+role, "GOMAXPROCS=1")
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: namespaces, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// compare runs the selected scenarios at the same time, and prints their results.
func compare() error {
	var j job
	flag.DurationVar(&j.WarmUp, "warm-up", 70*time.Second, "time for the probe intervals to reach their steady state")
	flag.DurationVar(&j.Measure, "time", time.Minute, "duration of the measurement")
	pattern := flag.String("run", "", "regular expression that selects scenarios by name")
	flag.Parse()
	selector, err := regexp.Compile(*pattern)
	if err != nil {
		return fmt.Errorf("invalid -run: %w", err)
	}
	selected := slices.DeleteFunc(scenarios, func(s scenario) bool { return !selector.MatchString(s.Name) })
	switch {
	case len(selected) == 0:
		return fmt.Errorf("no scenario matches %q", *pattern)
	case j.WarmUp <= 0 || j.Measure <= 0:
		return errors.New("-warm-up and -time must be positive")
	case os.Geteuid() != 0:
		return errors.New("creating network namespaces and loading BPF programs needs root")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	results := make([]result, len(selected))
	for i, s := range selected {
		group.Go(func() error {
			if err := measure(ctx, job{scenario: s, WarmUp: j.WarmUp, Measure: j.Measure}, &results[i]); err != nil {
				return fmt.Errorf("%s: %w", s.Name, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return report(selected, results)
}

// measure runs a scenario's node process.
func measure(ctx context.Context, j job, into *result) (err error) {
	// The datapath needs a cgroup for its socket programs. This one stays empty.
	root, err := datapath.CgroupRoot()
	if err != nil {
		return err
	}
	if j.Cgroup, err = os.MkdirTemp(root, "causeway-probebench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(j.Cgroup)) }()
	if j.Dir, err = os.MkdirTemp("", "causeway-probebench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(j.Dir)) }()
	out, err := child(ctx, "node", j, syscall.CLONE_NEWNET|syscall.CLONE_NEWNS).Output()
	if err != nil {
		return err
	}
	return json.Unmarshal(out, into)
}

func report(selected []scenario, results []result) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "REMOTE NODES AND TRAFFIC\tPROBES/S\tCPU")
	var highest float64
	for i, r := range results {
		fmt.Fprintf(table, "%s\t%.1f\t%.2f %%\n", selected[i].Name, r.Probes, r.CPU)
		highest = max(highest, r.CPU)
	}
	if err := table.Flush(); err != nil {
		return err
	}
	fmt.Printf("highest CPU: %.2f %% of a core (target: at most %.2f)\n", highest, targetCPU)
	if highest > targetCPU {
		return errors.New("the CPU target was missed")
	}
	return nil
}
