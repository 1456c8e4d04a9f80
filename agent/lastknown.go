package agent

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"

	"causeway/agent/internal/peers"
	"causeway/datapath"
	"causeway/identity"
	"causeway/kvstore/journal"
)

// clusterJournalPrefix and a cluster's name are the name of its journal.
const clusterJournalPrefix = "cluster-"

// lastKnownPart owns the journals from which an agent continues if it restarts
// while an etcd is unavailable.
type lastKnownPart struct {
	noClose
	cfg                 Config
	log                 *slog.Logger
	channels            *peers.Channels
	origin              datapath.Origin
	node                identity.Node
	previousIncarnation uint64

	// dir is nil if nothing can be saved.
	dir *journal.Dir
}

func (c *Config) lastKnownDir() string { return filepath.Join(c.StateDir, "last-known") }

func (p *lastKnownPart) Start(context.Context, *runner) (err error) {
	const consequence = "the last known state is not saved; the agent's next start will need etcd"
	run := journal.Run{Kernel: p.origin.ID, Incarnation: p.node.Incarnation}
	// Without Kubernetes, etcd is the only source of Services and often one machine.
	run.Durable = !p.cfg.Kubernetes.Enabled()
	if run.Kernel == "" {
		p.log.Warn(consequence, "error", "cannot read the boot ID or the IDs of BPF maps")
	} else if p.dir, err = journal.OpenDir(p.cfg.lastKnownDir(), run, p.previousIncarnation, p.log); err != nil {
		p.log.Warn(consequence, "error", err)
	}
	return nil
}

// open returns a journal that is valid only for this node and the given source.
func (p *lastKnownPart) open(name string, source ...any) *journal.Journal {
	self := p.node
	owner := append([]any{self.NodeName(), self.Instance, p.cfg.Kubernetes.Enabled()}, source...)
	return p.dir.Open(name, fmt.Sprintln(owner...))
}

// ofChannel returns the journal of a channel's follower.
func (p *lastKnownPart) ofChannel(c *peers.Channel) *journal.Journal {
	record := c.Peer()
	return p.open(clusterJournalPrefix+c.Cluster, c.ID, record.Authority, record.Connection())
}

// removeFormerPeers removes the journals of the clusters that are not watched.
func (p *lastKnownPart) removeFormerPeers() {
	p.dir.Retain(clusterJournalPrefix, func(cluster string) bool { return p.channels.Get(cluster) != nil })
}
