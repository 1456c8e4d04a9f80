// Command task is "go tool task". It runs the tasks demo and test itself, and passes
// all others to Task, which has its own module in internal/dev/tools. Task links several
// clouds' SDKs, which would double the time of a first run.
//
// Import little here: nothing can be printed until this program is compiled.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"causeway/internal/buildflags"
)

func main() {
	err := run(os.Args[1:])
	if err == nil {
		return
	}

	// A program that failed has said why.
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(max(exit.ExitCode(), 1))
	}
	fmt.Fprintln(os.Stderr, "task:", err)
	os.Exit(1)
}

func run(args []string) error {
	if len(args) == 2 && args[0] == printFlag {
		fmt.Print(args[1])
		return nil
	}
	if slices.Equal(args, []string{"--goflags"}) {
		fmt.Println(buildflags.With(os.Getenv("GOFLAGS")))
		return nil
	}

	root, goflags, err := goEnvironment()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(args, needsReleaseFlags) {
		os.Setenv("GOFLAGS", buildflags.With(goflags))
		os.Setenv("CGO_ENABLED", "0") // as for the image and the test-bed's Kubernetes
	}

	name, own := ownTask(args)
	if name == "" {
		return runTask(root, args)
	}
	if err := os.Chdir(root); err != nil {
		return err
	}

	here := machine{system: runtime.GOOS, root: os.Geteuid() == 0}
	if name == "demo" {
		return demo(here, own)
	}
	return test(here, own)
}

// goEnvironment returns the module's directory, and GOFLAGS, which "go env -w" may have set.
func goEnvironment() (root, goflags string, err error) {
	out, err := exec.Command("go", "env", "GOMOD", "GOFLAGS").Output()
	if err != nil {
		return "", "", fmt.Errorf("go env: %v", err) // not an error that main keeps silent about
	}
	gomod, goflags, _ := strings.Cut(string(out), "\n")
	return filepath.Dir(gomod), strings.TrimSpace(goflags), nil
}

// needsReleaseFlags reports whether an argument names a task that builds what is shipped,
// or that measures it.
func needsReleaseFlags(arg string) bool {
	family, _, _ := strings.Cut(arg, ":")
	return arg == "test:arm64" || slices.Contains([]string{"image", "package", "release", "bench", "promises", "soak"}, family)
}

// ownTask recognizes "demo [-- ARGS]" and "test [-- ARGS]". Anything else, such as
// "test --summary", is for Task.
func ownTask(args []string) (name string, own []string) {
	switch {
	case len(args) == 0 || (args[0] != "demo" && args[0] != "test"):
		return "", nil
	case len(args) == 1:
		return args[0], nil
	case args[1] == "--":
		return args[0], args[2:]
	}
	return "", nil
}

func runTask(root string, args []string) error {
	const program = "github.com/go-task/task/v3/cmd/task"
	modfile := "-modfile=" + filepath.Join(root, "internal", "dev", "tools", "go.mod")

	// Task is a development tool, also when it builds a release.
	binary, err := build("task", modfile, program)
	if err != nil {
		return err
	}
	return replaceProcess(binary, args...)
}
