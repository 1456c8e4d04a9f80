package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/policy"
	"causeway/testbed/sim/history"
)

// simMachine is what a node has besides its agent: a disk, a kernel and a container runtime.
type simMachine struct {
	history.Node
	world   *simWorld
	id      identity.ClusterID
	number  byte
	address netip.Addr
	dir     string
	cut     atomic.Bool
	// slow is the name of the reconciler whose writes take time.
	slow atomic.Value

	boots   int
	kernel  *simKernel
	runtime *simRuntime
	agent   *simAgent
}

func newSimMachine(w *simWorld, node history.Node, id identity.ClusterID, number byte, dir string) *simMachine {
	m := &simMachine{
		Node: node, world: w, id: id, number: number, address: netip.AddrFrom4([4]byte{198, 18, byte(id), 10 + number}),
		dir: dir, runtime: newSimRuntime(node.Name),
	}
	m.kernel = newSimKernel(m)
	return m
}

func (m *simMachine) config() Config {
	cfg := Config{StateDir: m.dir}
	cfg.Cluster.Name = m.Cluster
	cfg.Cluster.ConfiguredID = m.id
	cfg.Cluster.PodCIDRs = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.0.0/16", m.id))}
	cfg.Cluster.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("100.64.%d.0/24", m.id))}
	cfg.Node.Name = m.Name
	cfg.Node.Address = m.address
	cfg.Node.PodCIDRs = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.%d.0/24", m.id, m.number))}
	cfg.KVStore.Endpoints = []string{"https://" + m.world.etcds[m.Cluster].address.String()}
	cfg.Encryption.Mode = identity.EncryptOff
	if m.world.Kubernetes(m.Cluster) {
		cfg.Kubernetes.Kubeconfig = "simulated"
	}
	cfg.setDefaults()
	return cfg
}

// start returns once all parts have started, or one has failed.
func (m *simMachine) start(skew time.Duration) error {
	tables, err := table.NewTables()
	if err != nil {
		return err
	}
	a := &simAgent{
		machine: m, cfg: m.config(), log: m.world.log.With("on", m.String()), clock: wallclock.Clock{Offset: skew},
		tables: tables, started: make(chan struct{}), ended: make(chan error, 1),
	}

	ctx, cancel := context.WithCancel(m.world.ctx)
	a.cancel = cancel
	go func() { a.ended <- runParts(ctx, a.wire) }()
	select {
	case <-a.started:
		m.agent = a
		return nil
	case err := <-a.ended:
		cancel()
		return err
	}
}

// kill cuts the agent off first, so that it cannot release its leases.
func (m *simMachine) kill() {
	a := m.agent
	if a == nil {
		return
	}
	a.etcd.Disconnect()
	a.cancel()
	if err := <-a.ended; err != nil && !errors.Is(err, context.Canceled) {
		panic(fmt.Sprintf("the agent on %s has failed: %v", m.Node, err))
	}
	a.client.Close()
	m.agent = nil
}

func (m *simMachine) powerOff() {
	widest := m.kernel.widest
	m.kernel = newSimKernel(m)
	m.kernel.widest = widest
	m.boots++
	m.runtime.change(func() { m.runtime.reversed = !m.runtime.reversed })
}

// observe adds the facts that are in the tables to those in the kernel.
func (m *simMachine) observe() history.Observation {
	seen := m.kernel.observe()
	t := m.agent.tables
	read := t.DB.ReadTxn()
	seen.Facts[history.Fact{Kind: history.Drain}] = history.OpenIf(!t.Drained(read, m.Cluster))

	for _, peer := range history.Clusters {
		if peer == m.Cluster {
			continue
		}
		consent := policy.Ref{Cluster: m.Cluster, Kind: policy.KindConsent, Name: peer}
		_, _, accepted := t.Documents.Get(read, t.Documents.ByKey(consent.Key()))
		seen.Facts[history.Fact{Kind: history.Consent, Of: peer}] = history.OpenIf(accepted)

		row, _, connected := t.Peers.Get(read, t.Peers.ByKey(peer))
		seen.Facts[history.Fact{Kind: history.Link, Of: peer}] = history.OpenIf(connected)
		if connected {
			seen.Facts[history.Fact{Kind: history.Export, Of: peer}] = history.NamespaceBits(row.Object.Scope.Export.Has)
		}
	}
	return seen
}
