package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh"
	"causeway/identity"
	"causeway/kvstore"
)

// nodeNumberPart restores or chooses the number of a node without pod CIDRs. It
// does not wait for etcd: the number is reserved before the node is published,
// and a conflict restarts the agent.
type nodeNumberPart struct {
	noClose
	cfg       Config
	log       *slog.Logger
	store     kvstore.Store
	clusterID identity.ClusterID

	// self is the node as far as it is known before the datapath loads. Its Number
	// is 0 unless the cluster is routed by address.
	self identity.Node
	// taken is signaled if another node has the number.
	taken chan struct{}
}

func (p *nodeNumberPart) Start(ctx context.Context, r *runner) error {
	c := p.cfg
	p.self = identity.Node{
		Cluster: c.Cluster.Name, ClusterID: p.clusterID, Name: c.Node.Name, Address: c.Node.Address,
		PodCIDRs: c.Node.PodCIDRs, Chained: c.Cluster.Chained, Encryption: c.Encryption.Mode,
	}
	if !c.Cluster.RouteByAddress {
		return nil
	}

	p.self.Families = c.info(p.clusterID).Families()
	p.taken = make(chan struct{}, 1)
	r.Go(p.watch)
	return p.findNumber(ctx)
}

// findNumber restores the saved number, or chooses a free one.
func (p *nodeNumberPart) findNumber(ctx context.Context) error {
	text, err := os.ReadFile(p.file())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && n >= 1 && n <= identity.MaxNodeNumber {
		p.self.Number = uint16(n)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startupReadTimeout)
	defer cancel()
	reserved, err := p.store.List(ctx, identity.NumbersPrefix(p.cfg.Cluster.Name))
	if err != nil {
		p.log.Info("choosing a node number without etcd", "error", err)
	}
	if p.self.Number, err = clustermesh.FreeNumber(p.cfg.Cluster.Name, reserved); err != nil {
		return err
	}
	return statefile.Write(p.file(), fmt.Appendf(nil, "%d\n", p.self.Number))
}

func (p *nodeNumberPart) file() string { return filepath.Join(p.cfg.StateDir, "node-number") }

// watch stops the agent if another node has its number, so that it
// restarts with a new one.
func (p *nodeNumberPart) watch(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-p.taken:
	}
	p.log.Warn("another node has this node's number; restarting with a new one", "number", p.self.Number)
	if err := os.Remove(p.file()); err != nil {
		return err
	}
	return ErrRenumbered
}

// checkByAddress validates a configuration with cluster.routeByAddress.
func (c *Config) checkByAddress() error {
	switch {
	case !c.Cluster.Chained:
		return errors.New(
			"cluster.routeByAddress requires cluster.chained, because another CNI plugin assigns the addresses")
	case len(c.Node.PodCIDRs) > 0:
		return errors.New("node.podCIDRs is not used with cluster.routeByAddress; remove it")
	}
	return c.checkUnknownPods()
}
