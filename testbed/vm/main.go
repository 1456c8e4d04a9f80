// Command vm runs a test binary on another kernel, in a virtual machine that
// contains only vm, that binary and optionally BusyBox and programs of the host:
//
//	go test -exec "vm -kernel DIR" ./datapath
//
// DIR is an unpacked distribution kernel package, with "boot/vmlinuz-VERSION"
// and "lib/modules/VERSION". "go tool task test:kernels" downloads some.
//
// An emulated machine boots in about 4 s, and tests take about 20 times as long.
// With -kvm they run at native speed; -probe-kvm checks whether that works.
//
// The test's output is streamed and its exit code passed through. It runs as
// root, with only CI and the variables named by -env in its environment.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"causeway/testbed/internal/qemu"
)

func main() {
	if os.Getpid() == 1 {
		guest() // does not return
	}
	var m machine
	flag.StringVar(&m.kernel, "kernel", "", "`directory` of an unpacked kernel package")
	flag.StringVar(&m.busybox, "busybox", "", "a static BusyBox `binary`, for tests that run sh or sleep")
	flag.DurationVar(&m.timeout, "timeout", 2*time.Hour, "time after which the machine is switched off")
	flag.IntVar(&m.memory, "memory", 2048, "memory of the machine, in MiB")
	flag.StringVar(&m.arm64Init, "arm64", "", "emulate an arm64 machine, with this `binary`, which is vm built for it")
	flag.BoolVar(&m.kvm, "kvm", false, "use KVM instead of emulation")
	flag.BoolVar(&m.slowClock, "slow-clock", false, "without KVM, slow the machine's clock down with its CPU")
	flag.Func("program", "a `program` of the host to put on the PATH (repeatable)", func(name string) error {
		m.programs = append(m.programs, name)
		return nil
	})
	probe := flag.Bool("probe-kvm", false, "run no test, and exit with 0 if KVM can boot the kernel")
	env := flag.String("env", "", "names of environment variables that the test gets, separated by commas")
	flag.Parse()
	if m.kernel == "" || (flag.NArg() == 0 && !*probe) {
		fmt.Fprintln(os.Stderr, "usage: vm -kernel DIR [flags] BINARY [ARGUMENTS]")
		flag.PrintDefaults()
		os.Exit(2)
	}
	if *probe {
		os.Exit(m.probeKVM())
	}
	m.env = []string{"CI=" + os.Getenv("CI")}
	for _, name := range strings.FieldsFunc(*env, func(r rune) bool { return r == ',' }) {
		m.env = append(m.env, name+"="+os.Getenv(name))
	}
	m.binary = flag.Arg(0)
	m.arguments = flag.Args()[1:]
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, unix.SIGTERM)
	code, err := m.run(ctx, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "vm:", err)
		code = 1
	}
	os.Exit(code)
}

// probeKVM returns the exit code for -probe-kvm.
func (m *machine) probeKVM() int {
	image, err := m.image()
	if err == nil {
		err = qemu.ProbeKVM(context.Background(), image)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "vm:", err)
		return 1
	}
	return 0
}
