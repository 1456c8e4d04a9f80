package flowcmd

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

// clusterFlags are the filters that take a cluster's name.
var clusterFlags = []string{"cluster", "from-cluster", "to-cluster"}

// clusterCheckTimeout limits the delay that a check for typos adds.
const clusterCheckTimeout = 5 * time.Second

// clusters returns the clusters that the filters name.
func (f *flowFilters) clusters() (names []string) {
	for _, values := range append([]filterValues{f.include}, f.exclude...) {
		for _, flag := range clusterFlags {
			names = append(names, values[flag]...)
		}
	}
	return names
}

// warnOfUnknownClusters only warns, because the nodes may still have flows of a
// former peer.
func warnOfUnknownClusters(ctx context.Context, e *cli.Env, c *api.Client, names []string) {
	if len(names) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, clusterCheckTimeout)
	defer cancel()
	status, err := c.Status(ctx)
	if err != nil { // The shared UI serves only flows.
		return
	}

	known := []string{status.Cluster}
	for _, p := range status.Peers {
		known = append(known, p.Name)
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			e.Warnf("there is no cluster %q: the mesh has %s",
				name, render.Printable(strings.Join(known, ", ")))
		}
	}
}

// addFilterCompletions completes the filters that take the mesh's names.
func addFilterCompletions(e *cli.Env, cmd *cobra.Command) {
	for _, name := range []string{"service", "to-service"} {
		_ = cmd.RegisterFlagCompletionFunc(name, e.CompleteServices(""))
	}
	for _, name := range clusterFlags {
		_ = cmd.RegisterFlagCompletionFunc(name, e.CompleteClusters())
	}
}
