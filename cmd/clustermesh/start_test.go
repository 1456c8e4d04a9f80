package main

import (
	"os/exec"
	"regexp"
	"testing"
)

// Package heap relies on Go's package initialization order.
func TestNoGCDuringStartup(t *testing.T) {
	collections := func(env ...string) [][]byte {
		cmd := exec.Command("/proc/self/exe", "version")
		cmd.Args[0], cmd.Env = "clustermesh", append(env, "GODEBUG=gctrace=1,gcstoptheworld=1")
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
