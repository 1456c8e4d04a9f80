package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// uncached are the packages whose tests build programs from this module, or run
// the go command on it. Go's test cache does not see those inputs.
var uncached = []string{
	".", "clustermesh/table", "deploy/image", "internal/dev/cmd/runtests", "testbed", smoke, e2e,
}

// cacheable reports whether the result of the test may come from Go's cache.
// The tests that need an API server depend on the module that builds it.
func (t test) cacheable() bool { return t.basic() && !slices.Contains(uncached, t.dir) }

// machine digests the inputs of kernel tests that Go's test cache does not see:
// the user, the kernel and the installed programs.
func machine() string {
	sum := sha256.New()
	kernel, _ := os.ReadFile("/proc/version") // missing on other systems
	fmt.Fprintln(sum, os.Geteuid(), strings.TrimSpace(string(kernel)))
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		// Installing, upgrading or removing a program modifies its directory.
		if info, err := os.Stat(dir); err == nil {
			fmt.Fprintln(sum, dir, info.ModTime().UnixNano())
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil)[:8])
}
