package datapath_test

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
)

const envCheck = "CAUSEWAY_TEST_CHECK"

// checkIfAsked runs the agent's startup check, and then prints the process's
// network namespace.
func checkIfAsked() {
	if os.Getenv(envCheck) == "" {
		return
	}
	for range 5 { // The scheduler picks the thread.
		if err := datapath.Check(); err != nil {
			fmt.Println(err)
		}
	}
	ns, _ := os.Readlink("/proc/self/ns/net")
	fmt.Print(ns)
	os.Exit(0)
}

// nsenter and /proc/PID/net use the namespace of the main thread, which
// outlives its goroutine.
func TestCheckLeavesTheProcessWhereItWas(t *testing.T) {
	testenv.Root(t)
	newNamespace(t).do(t, func() {
		want, err := os.Readlink("/proc/thread-self/ns/net")
		must(t, err)
		for range 5 {
			cmd := exec.Command(os.Args[0])
			cmd.Env = append(os.Environ(), envCheck+"=1")
			if got, err := cmd.Output(); err != nil || string(got) != want {
				t.Errorf("it was started in %s, and says %s (%v)", want, got, err)
			}
		}
	})
}
