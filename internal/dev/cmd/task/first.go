package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
)

// The README's two commands. Each checks the machine before it compiles for minutes.

// machine is what decides which of them can run.
type machine struct {
	system string // as in GOOS
	root   bool
}

// portableTests need neither Linux nor root.
const portableTests = "go test ./lb ./identity ./policy/..."

// asRoot keeps the user's Go toolchain, which sudo's own PATH lacks.
const asRoot = `sudo env "PATH=$PATH" go tool task`

// checkDemo says why the demo cannot run, and what can.
func (m machine) checkDemo() error {
	switch {
	case m.system != "linux":
		return fmt.Errorf("the demo loads BPF programs, so it needs Linux and not %s.\n"+
			"Use a Linux VM, or follow docs/use/tutorial.md#try-it-on-kind, which runs a mesh in Docker", m.system)
	case !m.root:
		return errors.New("the demo creates network namespaces and loads BPF programs, so it needs root:\n\n" +
			"    " + asRoot + " demo\n\n" +
			"Without root, go tool task test runs the tests of the logic")
	}
	return nil
}

// checkTests says why the tests cannot run, or which of them will be skipped.
func (m machine) checkTests() (notice string, err error) {
	switch {
	case m.system != "linux":
		return "", fmt.Errorf("most tests need Linux and not %s. These run anywhere:\n\n    %s", m.system, portableTests)
	case !m.root:
		return "Without root, only the logic is tested. For the datapath and a real mesh too, run: " +
			asRoot + " test", nil
	}
	return "", nil
}

func demo(m machine, args []string) error {
	wantsHelp := slices.Contains(args, "--help") || slices.Contains(args, "-h")
	if err := m.checkDemo(); err != nil && !wantsHelp {
		return err
	}

	binary, err := build("clustermesh", "./cmd/clustermesh")
	if err != nil {
		return err
	}
	return replaceProcess(binary, append([]string{"demo"}, args...)...)
}

func test(m machine, args []string) error {
	notice, err := m.checkTests()
	if err != nil {
		return err
	}
	if notice != "" {
		fmt.Fprintln(os.Stderr, notice)
	}

	// The mesh needs this binary, and the other tests most of its packages. "go test"
	// would compile them in silence.
	if m.root && len(args) == 0 {
		if _, err := build("clustermesh", "./cmd/clustermesh"); err != nil {
			return err
		}
	}

	runner, err := build("runtests", "./internal/dev/cmd/runtests")
	if err != nil {
		return err
	}
	return replaceProcess(runner, append([]string{"core"}, args...)...)
}
