package inspectcmd

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// isMissingCAOf06 recognizes a missing CA Secret, for which an agent or a controller of 0.6.0
// sets no code.
func isMissingCAOf06(p api.Problem) bool {
	return p.ID == problem.Etcd && p.Code == "" && strings.Contains(p.Message, install.AuthorityName)
}

// Limits of withNodesOf06, whose every request goes through the API server.
const (
	directAtOnce  = 32
	directTimeout = 10 * time.Second
)

// withNodesOf06 completes a cluster's status. An agent of 0.6.0 neither asks the other nodes
// for their status nor answers them, so the CLI asks those nodes itself.
func withNodesOf06(ctx context.Context, e *cli.Env, cmd *cobra.Command, s *api.Status) *api.Status {
	var known api.Findings
	switch {
	case s.Findings != nil && len(s.Findings.Older) > 0:
		known = *s.Findings
	case s.Findings == nil && version.IsPrevious(s.Version):
		known = findingsOf06(s)
	default:
		return s
	}

	parts := make([]api.Findings, len(known.Older))
	var asking errgroup.Group
	asking.SetLimit(directAtOnce)
	for i, node := range known.Older {
		asking.Go(func() error {
			status, err := askDirectly(ctx, e, cmd, node)
			if err != nil {
				parts[i].Silent = []api.SilentNode{{Node: node, Error: cli.CleanError(err.Error())}}
				return nil
			}
			parts[i] = incident.FindingsOf(status)
			return nil
		})
	}
	_ = asking.Wait() // The errors are among the findings.

	known.Older = nil
	return incident.ForCluster(s, incident.Merge(append(parts, known)...))
}

// findingsOf06 returns the findings of one node, with the others of its cluster still to be asked.
func findingsOf06(s *api.Status) api.Findings {
	f := incident.FindingsOf(s)
	for _, n := range s.Gossip.Nodes {
		name := n.Cluster + "/" + n.Node
		switch {
		case n.Cluster != s.Cluster, n.Node == s.Node, n.State == identity.NodeLeft:
		case n.State == identity.NodeDead:
			f.Silent = append(f.Silent, api.SilentNode{Node: name, Error: "the node is dead"})
		default:
			f.Older = append(f.Older, name)
		}
	}
	return f
}

// askDirectly returns the status of the node CLUSTER/NODE.
func askDirectly(ctx context.Context, e *cli.Env, cmd *cobra.Command, name string) (*api.Status, error) {
	cluster, node, _ := strings.Cut(name, "/")
	c, err := e.ClientAt(cmd, cluster, node)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(ctx, directTimeout)
	defer cancel()
	return c.Status(ctx)
}
