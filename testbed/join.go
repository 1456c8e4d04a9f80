package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"causeway/observe/api"
)

// connectAll connects the clusters as a user would: each redeems a token from the
// first, and discovers the others through it.
func (b builder) connectAll(ctx context.Context, s *State) error {
	// Nobody could use the token of a cluster that only dials out.
	first := s.Clusters[max(0, slices.IndexFunc(s.Clusters, func(c ClusterState) bool { return c.Router == nil || c.Router.NAT != NATDialOut }))]
	for _, c := range s.Clusters {
		if c.Name == first.Name {
			continue
		}
		if err := b.Connect(ctx, first.Name, c.Name); err != nil {
			return err
		}
	}
	now, err := b.readState() // with the agents' processes
	if err != nil {
		return err
	}
	return eachNode(ctx, now, func(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
		return b.agents.waitAgent(ctx, c.Name, n.Name, n.Agent, len(s.Clusters))
	})
}

// AdminSocket returns the path of the socket for the commands that need a
// cluster's CA key: the CA holder's with node credentials, else the first agent's.
func (b *Bed) AdminSocket(cluster string) string {
	if _, err := os.Stat(b.holderSocket(cluster)); err == nil {
		return b.holderSocket(cluster)
	}
	return b.socket(cluster, nodeName(1))
}

// holderSocket is where the CLI looks for it, given an agent's socket.
func (l layout) holderSocket(cluster string) string {
	return l.path(cluster, kvstoreName, "admin.sock")
}

// AdminClient returns a client for AdminSocket. The caller closes it.
func (b *Bed) AdminClient(cluster string) *api.Client { return api.NewClient(b.AdminSocket(cluster)) }

// Connect connects two clusters with introductions, and waits until traffic flows in both directions.
func (b *Bed) Connect(ctx context.Context, to, cluster string) error {
	issuer := b.AdminClient(to)
	defer issuer.Close()
	token, err := issuer.CreateToken(ctx, api.TokenRequest{Introduce: true})
	if err != nil {
		return fmt.Errorf("creating a token in cluster %s: %w", to, err)
	}
	joiner := b.AdminClient(cluster)
	defer joiner.Close()
	for ev, err := range joiner.Connect(ctx, api.ConnectRequest{Token: token.Text, Introduce: true}) {
		if err == nil && ev.Error != "" {
			err = errors.New(ev.Error)
		}
		if err != nil {
			return withLog(fmt.Errorf("connecting cluster %s to %s: %w", cluster, to, err), b.agentLog(cluster, nodeName(1)))
		}
	}
	return nil
}
