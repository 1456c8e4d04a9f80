package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// maxConcurrent limits the number of agents that are queried in parallel.
const maxConcurrent = 16

// OnEachNode queries every agent in c's cluster, or only the one that --node
// selects, and returns the failures.
func (e *Env) OnEachNode(cmd *cobra.Command, c *api.Client, ask func(ctx context.Context, node string, c *api.Client) error) (failed []string, err error) {
	ctx := cmd.Context()
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	if one, _ := cmd.Flags().GetString("node"); one != "" {
		return nil, ask(ctx, status.Node, c)
	}
	nodes, err := c.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	var (
		requested sync.WaitGroup
		mu        sync.Mutex
		slots     = make(chan struct{}, maxConcurrent)
	)
	for _, n := range nodes {
		if n.Cluster != status.Cluster {
			continue
		}
		requested.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			at := c
			err := error(nil)
			if n.Name != status.Node {
				if at, err = e.ClientAt(cmd, n.Cluster, n.Name); err == nil {
					defer at.Close()
				}
			}
			if err == nil {
				err = ask(ctx, n.Name, at)
			}
			if err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed = append(failed, fmt.Sprintf("%s: %s", render.Printable(n.Name), CleanError(err.Error())))
			}
		})
	}
	requested.Wait()
	slices.Sort(failed)
	return failed, ctx.Err()
}

// ClientAt returns a client for another node's agent in the current cluster.
func (e *Env) ClientAt(cmd *cobra.Command, cluster, node string) (*api.Client, error) {
	if e.Context != "" {
		return e.InCluster(cmd, e.Context, node)
	}
	dir, _ := cmd.Flags().GetString("dir")
	if !slices.Contains(e.Testbed.Nodes(dir), cluster+"/"+node) {
		return e.relayedClient(cmd, node)
	}
	socket, err := e.Testbed.SocketOf(dir, cluster+"/"+node)
	if err != nil {
		return nil, err
	}
	return e.Connect(socket), nil
}

// relayedClient reaches a node through this host's agent.
func (e *Env) relayedClient(cmd *cobra.Command, node string) (*api.Client, error) {
	local, err := e.Client(cmd)
	if err != nil {
		return nil, err
	}
	c := local.AtNode(node)
	if _, err := c.Endpoints(cmd.Context()); err != nil {
		c.Close()
		return nil, fmt.Errorf("unreachable from here (%w): run the same command on that node", err)
	}
	return c, nil
}

// ReportFailures warns about the nodes that are missing from the output.
func (con *Console) ReportFailures(failed []string) error {
	if len(failed) == 0 {
		return nil
	}
	fmt.Fprintf(con.Err, "not queried:\n  %s\n", strings.Join(failed, "\n  "))
	return &ExitError{Code: ExitFailed}
}
