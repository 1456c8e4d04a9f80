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
)

// nodeNumberPart restores or chooses the number of a node without pod CIDRs. It
// does not wait for etcd: the number is reserved before the node is published,
// and a conflict restarts the agent.
type nodeNumberPart struct {
	noClose
	cfg   *Config
	log   *slog.Logger
	store *storePart

	// number is 0 unless the cluster is routed by address.
	number uint16
	// taken is signaled if another node has the number.
	taken chan struct{}
}

func (p *nodeNumberPart) Start(ctx context.Context, r *runner) error {
	if !p.cfg.Cluster.RouteByAddress {
		return nil
	}
	p.taken = make(chan struct{}, 1)
	r.Go(p.watch)
	text, err := os.ReadFile(p.file())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && n >= 1 && n <= identity.MaxNodeNumber {
		p.number = uint16(n)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startupReadTimeout)
	defer cancel()
	reserved, err := p.store.etcd.List(ctx, identity.NumbersPrefix(p.cfg.Cluster.Name))
	if err != nil {
		p.log.Info("choosing a node number without etcd", "error", err)
	}
	if p.number, err = clustermesh.FreeNumber(p.cfg.Cluster.Name, reserved); err != nil {
		return err
	}
	return statefile.Write(p.file(), fmt.Appendf(nil, "%d\n", p.number))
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
	p.log.Warn("another node has this node's number; restarting with a new one", "number", p.number)
	if err := os.Remove(p.file()); err != nil {
		return err
	}
	return ErrRenumbered
}

// self returns this node as described by the configuration.
func (p *nodeNumberPart) self() identity.Node {
	self := identity.Node{
		Cluster: p.cfg.Cluster.Name, ClusterID: p.cfg.Cluster.ID, Name: p.cfg.Node.Name, Address: p.cfg.Node.Address,
		PodCIDRs: p.cfg.Node.PodCIDRs,
		Chained:  p.cfg.Cluster.Chained, Encryption: p.cfg.Encryption.Mode, Number: p.number,
	}
	if self.Numbered() {
		self.Families = p.cfg.info().Families()
	}
	return self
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
