package peers

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
	"causeway/observe/api"
)

// delayedPeers respond after a latency that depends on the cluster.
type delayedPeers struct {
	Peering
	latency map[string]time.Duration
}

func (d delayedPeers) Ask(ctx context.Context, peer records.Peer) (peering.Report, error) {
	return peering.Report{At: time.Now(), RTT: time.Millisecond}, d.Renew(ctx, peer.Name())
}

func (d delayedPeers) Renew(ctx context.Context, cluster string) error {
	select {
	case <-time.After(d.latency[cluster]):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

type noNodes struct{ Links }

func (noNodes) NodesToAsk(string) []identity.Node { return nil }

func (noNodes) Path(string, bool) api.Path { return api.Path{OK: true, Known: true} }

// meshWithADeadPeer has the peers "dead", "far" and "near".
func meshWithADeadPeer() Config {
	latency := map[string]time.Duration{"dead": time.Hour, "far": 2 * reportWait, "near": time.Millisecond}
	channels := NewChannels(&Channel{Cluster: "east", Local: true, Store: fake.NewMemory()})
	for name := range latency {
		channels.peers[name] = &Channel{
			Cluster: name, Store: fake.NewMemory(), record: records.Peer{Cluster: identity.ClusterInfo{Name: name}},
		}
	}
	return Config{
		Channels: channels, Peering: delayedPeers{latency: latency}, Links: noNodes{}, Gossip: &fakeAgent{},
		Now: time.Now,
	}
}

// watchFailures runs that task until stop is called.
func watchFailures(t *testing.T, p *Peers) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { p.watchFailures(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// The peer is too slow for the wait, so the status has only what earlier queries have left.
func TestTheFirstStatusAfterAnOutageDoesNotReplayIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := New(t.Context(), meshWithADeadPeer())
		defer p.waitForQueries()
		far := p.cfg.Channels.Get("far")
		p.reports["far"] = &report{
			err: errors.New("connection refused"), errAt: time.Now(), queryEnd: time.Now(),
			portFailures: map[string]int{"TCP port 7957": portFailureThreshold},
		}

		time.Sleep(4 * time.Minute)
		p.Refresh()
		if path := p.inboundPath(far, p.lastReport(far.Peer())); path.Problem != "" || path.Known {
			t.Errorf("got %+v, want an unknown path", path)
		}
	})
}

func TestARepairIsNoticedUnasked(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := New(t.Context(), meshWithADeadPeer())
		defer p.waitForQueries()
		p.reports["far"] = &report{err: errors.New("connection refused"), errAt: time.Now(), queryEnd: time.Now()}
		defer watchFailures(t, p)()

		time.Sleep(reportMaxAge)
		if last := p.lastReport(p.cfg.Channels.Get("far").Peer()); last.err != nil || last.stale() {
			t.Errorf("got %+v, want a new report", last)
		}
		if near := p.lastReport(p.cfg.Channels.Get("near").Peer()); !near.queryStart.IsZero() {
			t.Error("a healthy peer was queried unasked")
		}
	})
}

func TestDeadPeerDoesNotAffectOtherReports(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := New(t.Context(), meshWithADeadPeer())
		defer p.waitForQueries()
		defer watchFailures(t, p)()
		all := p.cfg.Channels.OfPeers()
		slices.SortFunc(all, func(a, b *Channel) int { return strings.Compare(a.Cluster, b.Cluster) })
		p.refreshReports(all)
		for scrape := range 3 {
			time.Sleep(15 * time.Second)
			p.refreshReports(all)
			for _, c := range all {
				path := p.inboundPath(c, p.lastReport(c.Peer()))
				if (path.Problem != "") != (c.Cluster == "dead") || (c.Cluster == "near" && !path.OK) {
					t.Errorf("scrape %d, peer %s: %+v", scrape, c.Cluster, path)
				}
			}
		}
	})
}

func TestDeadPeerDoesNotAffectOtherRenewals(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := (&Certs{cfg: meshWithADeadPeer()}).Rotate(ctx, "")
		if err == nil || !strings.Contains(err.Error(), "at cluster dead") ||
			strings.Count(err.Error(), "at cluster") != 1 {
			t.Errorf("got %v, want a failure at the dead peer only", err)
		}
	})
}

func TestDeadPeerDelaysOneStatusPerQuery(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := New(t.Context(), meshWithADeadPeer())
		defer p.waitForQueries()
		began := time.Now()
		for range 3 {
			p.refreshReports(p.cfg.Channels.OfPeers())
		}
		if took := time.Since(began); took != reportWait {
			t.Errorf("three statuses took %v, want %v", took, reportWait)
		}
	})
}

func TestClosedPortsAreProbedAgainForThePeer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := New(t.Context(), meshWithADeadPeer())
		near := p.cfg.Channels.Get("near")
		p.reports["near"] = &report{portFailures: map[string]int{"TCP port 7957": portFailureThreshold}}
		p.recheckPorts(near)
		p.waitForQueries()
		if closed := p.lastReport(near.Peer()).portFailures; len(closed) > 0 {
			t.Errorf("still closed: %v", closed)
		}
	})
}
