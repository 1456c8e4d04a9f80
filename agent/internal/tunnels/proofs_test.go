package tunnels

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

// proofBed derives the tunnels of east/node1. Its tests run on a fake clock.
type proofBed struct {
	*testing.T
	path   string
	tables *table.Tables
	stop   func()

	mu sync.Mutex
	// agents has the IPs at which an agent responds.
	agents map[netip.Addr]bool
	synced bool
}

func withProofs(t *testing.T, test func(*proofBed)) {
	bubble.Test(t, func(t *testing.T) {
		b := &proofBed{T: t, path: filepath.Join(t.TempDir(), ProofsFile), agents: map[netip.Addr]bool{}, stop: func() {}}
		defer func() { b.stop() }()
		b.restart(nil)
		test(b)
	})
}

// restart starts an agent with empty tables.
func (b *proofBed) restart(inherited map[netip.Addr]identity.ClusterID) {
	b.stop()
	b.tables = tabletest.New(b.T)
	proofs, err := NewProofs(ProofsConfig{
		Tables: b.tables, Cluster: "east", Path: b.path, Inherited: inherited, Log: slog.New(slog.DiscardHandler),
		IsSynced: func(identity.ClusterID) bool {
			b.mu.Lock()
			defer b.mu.Unlock()
			return b.synced
		},
	})
	if err != nil {
		b.Fatal(err)
	}
	e := newTestEncryption(b.tables, newFakeWireGuard(0))
	e.cfg.Proofs = proofs
	e.Open(b.Context())

	prove := func(_ context.Context, n identity.Node) error {
		b.mu.Lock()
		defer b.mu.Unlock()
		if !b.agents[n.Address] {
			return errors.New("connection refused")
		}
		return nil
	}
	runProofs := func(ctx context.Context) error { return proofs.Run(ctx, prove) }

	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{runProofs, New(b.tables, e).Run} {
		running.Go(func() {
			if err := run(ctx); err != nil {
				b.Error(err)
			}
		})
	}
	b.stop = func() {
		cancel()
		running.Wait()
	}
}

func (b *proofBed) setAgent(at netip.Addr, responds bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.agents[at] = responds
}

// want publishes a node, and checks whether pods' packets to its IP take the tunnel.
func (b *proofBed) want(when string, n identity.Node, tunneled bool) {
	b.Helper()
	tabletest.Put(b.T, b.tables, b.tables.Nodes, n)
	time.Sleep(2 * maxProofBackoff)

	row := tunnelRow(b.tables.DB.ReadTxn(), b.tables, n.NodeName().String())
	got := !row.Unproven
	if n.AddressAliased {
		got = row.AtAddress
	}
	if got != tunneled || row.Mode != identity.TunnelWireGuard {
		b.Errorf("%s: the IP takes the tunnel: %v, in mode %q", when, got, row.Mode)
	}
}

func TestNodeIPTakesTheTunnelOnceProven(t *testing.T) {
	for _, aliased := range []bool{false, true} {
		withProofs(t, func(b *proofBed) {
			n := tunnelNode("west", 1, 0)
			n.AddressAliased = aliased
			b.want("at first", n, false)
			b.setAgent(n.Address, true)
			b.want("when its agent responds", n, true)

			b.setAgent(n.Address, false)
			b.restart(nil)
			time.Sleep(3 * proofSweepInterval)
			b.want("after a restart without etcd, while its agent is down", n, true)

			other := tunnelNode("north", 1, 0)
			other.Address = n.Address
			tabletest.Remove(b.T, b.tables, b.tables.Nodes, "west/node1")
			b.want("for another cluster", other, false)
			tabletest.Remove(b.T, b.tables, b.tables.Nodes, "north/node1")

			moved := n
			moved.Address = netip.MustParseAddr("192.0.2.1")
			b.want("at another IP", moved, false)

			b.mu.Lock()
			b.synced = true
			b.mu.Unlock()
			time.Sleep(proofSweepInterval)
			b.want("at an IP that it has given up", n, false)
		})
	}
}

func TestUpgradeKeepsNodeIPsForAWhile(t *testing.T) {
	withProofs(t, func(b *proofBed) {
		node := tunnelNode("west", 1, 0)
		server := tunnelNode("west", 2, 0)
		b.restart(map[netip.Addr]identity.ClusterID{node.Address: node.ClusterID, server.Address: server.ClusterID})
		b.want("an inherited node", node, true)
		b.want("an inherited server", server, true)

		b.setAgent(node.Address, true)
		time.Sleep(inheritedFor + proofSweepInterval)
		b.want("the node, later", node, true)
		b.want("the server, later", server, false)
	})
}
