package testbed

import (
	"fmt"
	"os"
	"runtime"
)

// beThrifty has all that tests start take less of the machine, unless times are
// measured. They are dozens of programs of Go at once. Each wakes a thread for
// every processor, and its runtime sleeps for 20 µs at a time: on a virtual
// machine that is half of what one costs while it waits.
func beThrifty() {
	if holdPromises || soaking {
		return
	}
	for name, value := range map[string]string{
		"GOMAXPROCS": fmt.Sprint(max(1, runtime.NumCPU()/2)),
		"GOGC":       "400", // memory is cheaper than collecting it
	} {
		if _, set := os.LookupEnv(name); !set {
			os.Setenv(name, value)
		}
	}
	// Threads and children inherit it. One that is missed merely costs more.
	threads, _ := os.ReadDir("/proc/self/task")
	for _, thread := range threads {
		_ = os.WriteFile("/proc/"+thread.Name()+"/timerslack_ns", []byte("1000000"), 0)
	}
}
