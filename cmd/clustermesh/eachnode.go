package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

// mostAtOnce agents are asked at the same time.
const mostAtOnce = 16

// onEachNode asks the agents of all nodes of a cluster, of which c is one, and returns
// which could not be asked. With --node it is that one alone.
func (e *env) onEachNode(cmd *cobra.Command, c *api.Client, ask func(ctx context.Context, node string, c *api.Client) error) (failed []string, err error) {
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
		asked sync.WaitGroup
		mu    sync.Mutex
		slots = make(chan struct{}, mostAtOnce)
	)
	for _, n := range nodes {
		if n.Cluster != status.Cluster {
			continue
		}
		asked.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			at, err := c, error(nil)
			if n.Name != status.Node {
				if at, err = e.clientAt(cmd, n.Cluster, n.Name); err == nil {
					defer at.Close()
				}
			}
			if err == nil {
				err = ask(ctx, n.Name, at)
			}
			if err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed = append(failed, fmt.Sprintf("%s: %s", printable(n.Name), clean(err.Error())))
			}
		})
	}
	asked.Wait()
	slices.Sort(failed)
	return failed, ctx.Err()
}

// clientAt returns a client for the agent of another node of the cluster that is asked.
func (e *env) clientAt(cmd *cobra.Command, cluster, node string) (*api.Client, error) {
	if e.context != "" {
		return e.inCluster(cmd, e.context, node)
	}
	dir, _ := cmd.Flags().GetString("dir")
	if !slices.Contains(e.testbed.Nodes(dir), cluster+"/"+node) {
		return nil, fmt.Errorf("unreachable from here: run the same command on that node")
	}
	socket, err := e.testbed.SocketOf(dir, cluster+"/"+node)
	if err != nil {
		return nil, err
	}
	return e.connect(socket), nil
}

// sayFailed tells which nodes are missing in what was said.
func (con *console) sayFailed(failed []string) error {
	if len(failed) == 0 {
		return nil
	}
	fmt.Fprintf(con.err, "not queried:\n  %s\n", strings.Join(failed, "\n  "))
	return &exitError{code: exitFailed}
}
