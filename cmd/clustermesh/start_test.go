package main

import (
	"os/exec"
	"regexp"
	"strconv"
	"testing"

	"causeway/internal/dev/testenv"
)

// Package heap relies on Go's package initialization order.
func TestNoGCDuringStartup(t *testing.T) {
	collections := func(env ...string) [][]byte {
		cmd := exec.Command("/proc/self/exe", "version")
		cmd.Args[0] = "clustermesh"
		cmd.Env = append(env, "GODEBUG=gctrace=1,gcstoptheworld=1")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return regexp.MustCompile(`(?m)^gc \d+ .*`).FindAll(out, -1)
	}
	if got := collections(); len(got) > 0 {
		t.Errorf("the program collects garbage while it starts: %s", got)
	}
	if len(collections("GOGC=50")) == 0 {
		t.Error("GOGC is ignored")
	}
}

// Every process initializes every package, so a node pays for these bytes about
// six times.
func TestStartupAllocations(t *testing.T) {
	testenv.WithoutRace(t, "sync.Pool drops objects, which adds allocations")
	const packageLimit, totalLimit = 400 << 10, 6 << 20
	cmd := exec.Command("/proc/self/exe", "version")
	cmd.Args[0] = "clustermesh"
	cmd.Env = []string{"GODEBUG=inittrace=1"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	total := 0
	for _, m := range regexp.MustCompile(`(?m)^init (\S+) .* (\d+) bytes`).FindAllStringSubmatch(string(out), -1) {
		n, _ := strconv.Atoi(m[2])
		total += n
		if n > packageLimit {
			t.Errorf("initializing %s allocates %d KiB: defer it with sync.OnceValue", m[1], n>>10)
		}
	}
	t.Logf("package initialization allocates %d KiB", total>>10)
	if total == 0 || total > totalLimit {
		t.Errorf("want at most %d KiB: see GODEBUG=inittrace=1 clustermesh version", totalLimit>>10)
	}
}
