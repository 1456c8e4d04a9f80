package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"causeway/testbed/saveddata"
)

// bed is a release's test-bed. After a failure it runs no more commands, and err
// has that failure.
type bed struct {
	program
	ctx context.Context
	dir string
	err error
}

func (b *bed) path(parts ...string) string {
	return filepath.Join(b.dir, saveddata.Cluster, filepath.Join(parts...))
}

func (b *bed) has(command string) bool { return b.help(b.ctx, command) != "" }

func (b *bed) hasFlag(command, flag string) bool { return len(b.offered(b.ctx, command, flag)) > 0 }

// try runs a command line, whose words have no spaces.
func (b *bed) try(input, line string) ([]byte, error) {
	args := strings.Fields(line)
	end := slices.Index(args, "--")
	if end < 0 {
		end = len(args)
	}
	return b.run(b.ctx, input, slices.Insert(args, end, "--dir", b.dir)...)
}

// pipe runs a command line with an input, and returns its output.
func (b *bed) pipe(input, line string) string {
	if b.err != nil {
		return ""
	}
	fmt.Fprintln(os.Stderr, "clustermesh", line)

	var out []byte
	out, b.err = b.try(input, line)
	return string(out)
}

func (b *bed) do(line string) string { return b.pipe("", line) }

// east runs a command line at the saved node.
func (b *bed) east(line string) string { return b.do(line + " --node " + saveddata.Place) }

// apply applies a manifest in a cluster, with "service", "policy" or "gateway".
func (b *bed) apply(command, cluster, manifest string) {
	b.pipe(manifest, command+" apply -f - --node "+cluster+"/node1")
}

// step runs a function, unless the bed has failed.
func (b *bed) step(f func() error) {
	if b.err == nil {
		b.err = f()
	}
}
