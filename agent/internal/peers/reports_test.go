package peers

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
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

// meshWithADeadPeer has the peers "dead", "far" and "near".
func meshWithADeadPeer() Config {
	latency := map[string]time.Duration{"dead": time.Hour, "far": 2 * reportWait, "near": time.Millisecond}
	channels := NewChannels(&Channel{Cluster: "east", Local: true, Store: fake.NewMemory()})
	for name := range latency {
		channels.peers[name] = &Channel{Cluster: name, record: records.Peer{Cluster: identity.ClusterInfo{Name: name}}}
	}
	return Config{
		Channels: channels, Peering: delayedPeers{latency: latency}, Links: noNodes{}, Gossip: &fakeAgent{},
		Now: time.Now,
	}
}

func TestDeadPeerDoesNotAffectOtherReports(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := New(t.Context(), meshWithADeadPeer())
		defer p.waitForQueries()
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
