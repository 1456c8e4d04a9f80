package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"causeway/agent/statefile"
	"causeway/clustermesh"
	"causeway/clustermesh/peering"
	"causeway/identity"
)

// checkByAddress validates a configuration with cluster.routeByAddress.
func (c *Config) checkByAddress() error {
	switch {
	case !c.Cluster.Chained:
		return errors.New(
			"cluster.routeByAddress requires cluster.chained, because another CNI plugin assigns the addresses")
	case len(c.Node.PodCIDRs) > 0:
		return errors.New("node.podCIDRs is not used with cluster.routeByAddress; remove it")
	}
	return nil
}

// clusterInfo describes the cluster as it is now, for peers. Unlike Config.info
// it has the pod ranges discovered so far, and offers routing by address and
// indirect paths only if every node supports them.
func (a *agent) clusterInfo() identity.ClusterInfo {
	info := a.claims.Self()
	nodes := a.tables.Nodes
	var unnumbered, direct bool // whether some node lacks numbered or indirect path support
	for row := range nodes.Prefix(a.tables.DB.ReadTxn(), nodes.ByKey(info.Name+"/")) {
		unnumbered, direct = unnumbered || !row.Object.AcceptsNumbered, direct || len(row.Object.Transit.Key) == 0
	}
	info.Capabilities = slices.DeleteFunc(slices.Clone(info.Capabilities), func(c string) bool {
		return unnumbered && c == identity.CapabilityRouteByAddress || direct && c == peering.CapabilityPaths
	})
	return info
}

func (a *agent) nodeNumberFile() string { return filepath.Join(a.cfg.StateDir, "node-number") }

// findNodeNumber restores or chooses the number of a node without pod CIDRs. It
// does not wait for etcd: the number is reserved before the node is published,
// and watchNodeNumber handles a conflict.
func (a *agent) findNodeNumber(ctx context.Context) error {
	if !a.cfg.Cluster.RouteByAddress {
		return nil
	}
	a.numberTaken = make(chan struct{}, 1)
	text, err := os.ReadFile(a.nodeNumberFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && n >= 1 && n <= identity.MaxNodeNumber {
		a.number = uint16(n)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, idPatience)
	defer cancel()
	reserved, err := a.own().Store.List(ctx, identity.NumbersPrefix(a.cfg.Cluster.Name))
	if err != nil {
		a.log.Info("choosing a node number without etcd", "error", err)
	}
	if a.number, err = clustermesh.FreeNumber(a.cfg.Cluster.Name, reserved); err != nil {
		return err
	}
	return statefile.Write(a.nodeNumberFile(), fmt.Appendf(nil, "%d\n", a.number))
}

// watchNodeNumber stops the agent if another node has its number, so that it
// restarts with a new one.
func (a *agent) watchNodeNumber(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-a.numberTaken:
	}
	a.log.Warn("another node has this node's number; restarting with a new one", "number", a.number)
	if err := os.Remove(a.nodeNumberFile()); err != nil {
		return err
	}
	return ErrRenumbered
}

// ownRangesChanged passes the pod ranges in the cluster's etcd to the source of
// this node's entries.
func (a *agent) ownRangesChanged(ctx context.Context) {
	if info := a.own().Follower.State().Info; info != nil && info.ByAddress() && a.cfg.Cluster.RouteByAddress {
		a.local.SetRanges(ctx, info.PodCIDRs)
	}
}
