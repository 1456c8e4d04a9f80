package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"causeway/testbed/bench/internal/clibed"
)

// result is what a client process prints. Times are in microseconds.
type result struct {
	Requests int
	P50, P99 float64
	// CPU is the proxy's CPU time in nanoseconds when the warm-up ended, or 0.
	CPU int64
}

// report prints a result for the process that started the client.
func report(took []time.Duration, cpu int64) error {
	slices.Sort(took)
	at := func(q float64) float64 { return float64(took[int(q*float64(len(took)-1))].Nanoseconds()) / 1000 }
	return json.NewEncoder(os.Stdout).Encode(result{len(took), at(0.5), at(0.99), cpu})
}

// speaking returns the proxies that support a load, and prints a note if ours does not.
func speaking(l load, proxies []proxy) (able []proxy, err error) {
	for _, p := range proxies {
		if l.address(p) == "" {
			continue
		}
		if err := l.probe(l.address(p), l.path); err != nil {
			if p.name != "ours" || l.address(p) == p.http1 {
				return nil, fmt.Errorf("%s: %w", p.name, err)
			}
			fmt.Printf("ours: no %s: %v\n", l.protocol, err)
			continue
		}
		able = append(able, p)
	}
	return able, nil
}

// child is this program in another role, on the CPU of clients and backends.
func child(ctx context.Context, args ...string) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	c := exec.CommandContext(ctx, "taskset", append([]string{"-c", "1", self}, args...)...)
	c.Stderr = os.Stderr
	c.SysProcAttr = killWithParent
	return c, nil
}

// measure runs a client against a proxy.
func measure(ctx context.Context, l load, p proxy, o options) (sample, error) {
	c, err := child(ctx, "-role", l.role, "-target", l.address(p), "-path", l.path, "-connections", strconv.Itoa(o.conns), "-time", o.length.String(), "-pid", strconv.Itoa(p.pid), "-routes", strconv.Itoa(o.routes))
	if err != nil {
		return sample{}, err
	}
	before, err := cpu(p.pid)
	if err != nil {
		return sample{}, err
	}
	out, err := c.Output()
	if err != nil {
		return sample{}, err
	}
	after, err := cpu(p.pid)
	if err != nil {
		return sample{}, err
	}
	var r result
	if err := json.Unmarshal(out, &r); err != nil {
		return sample{}, fmt.Errorf("the client printed %q: %w", out, err)
	}
	return sample{float64(r.Requests) / o.length.Seconds(), r.P50, r.P99, float64(after-max(before, r.CPU)) / 1000 / float64(r.Requests)}, nil
}

// cpu is the CPU time of a process in nanoseconds.
func cpu(pid int) (int64, error) {
	used, err := clibed.CPU(pid)
	return int64(used), err
}
