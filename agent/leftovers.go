package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/agent/internal/peers"
	"causeway/clustermesh/table"
	"causeway/datapath"
)

// leftovers finds the state of a disconnected cluster that remains on this node.
type leftovers struct {
	tables   *table.Tables
	channels *peers.Channels
	bpf      *datapath.Datapath
}

// leftoversInterval is how often await checks.
const leftoversInterval = 10 * time.Millisecond

// await waits until all of a cluster's state has been removed from this node.
func (l leftovers) await(ctx context.Context, cluster string) error {
	for {
		left, err := l.find(cluster)
		if err != nil || left == "" {
			return err
		}
		select {
		case <-time.After(leftoversInterval):
		case <-ctx.Done():
			return fmt.Errorf("this node has not removed %s yet: %w", left, ctx.Err())
		}
	}
}

// find names a part of a cluster's state that remains, or returns "".
func (l leftovers) find(cluster string) (string, error) {
	if l.channels.Get(cluster) != nil {
		return "its etcd connection", nil
	}
	txn := l.tables.DB.ReadTxn()
	for row := range l.tables.Nodes.All(txn) {
		if row.Object.Cluster == cluster {
			return "its nodes", nil
		}
	}
	for target := range l.tables.Targets.Objects(txn) {
		if target.Cluster == cluster {
			return "its backends", nil
		}
	}
	return l.findInKernel()
}

// findInKernel names kernel state that remains of clusters that are no longer
// watched, or returns "".
func (l leftovers) findInKernel() (string, error) {
	addresses, err1 := l.bpf.ListAddresses()
	frontends, err2 := l.bpf.ListFrontends()
	if err := errors.Join(err1, err2); err != nil {
		return "", err
	}
	for _, e := range addresses {
		if !e.Blackhole && l.channels.Gone(e.Owner) {
			return "its addresses", nil
		}
	}
	for _, f := range frontends {
		for _, b := range append(f.Backends, f.Quarantined...) {
			if l.channels.Gone(b.Owner) {
				return "its backends", nil
			}
		}
	}
	return "", nil
}
