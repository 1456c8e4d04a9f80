package clitest

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/observe/api"
)

// NewEnv returns an Env with a fixed clock, and vars as its environment variables.
func NewEnv(out, errs io.Writer, vars map[string]string) *cli.Env {
	return &cli.Env{
		In: strings.NewReader("from stdin\n"), Out: out, Err: errs,
		Now:     func() time.Time { return time.Date(2025, 6, 1, 12, 0, 0, 0, time.UTC) },
		Getenv:  func(k string) string { return vars[k] },
		Connect: api.NewClient,
		Testbed: fakeTestbed{},
	}
}

// fakeTestbed knows node east/node1 only.
type fakeTestbed struct{}

func (fakeTestbed) SocketOf(dir, node string) (string, error) {
	if node != "east/node1" {
		return "", fmt.Errorf("no node %q in this test-bed", node)
	}
	return filepath.Join(dir, "agent.sock"), nil
}
func (fakeTestbed) SocketHere() (string, bool) { return "", false }
func (fakeTestbed) Nodes(string) []string      { return []string{"east/node1"} }
