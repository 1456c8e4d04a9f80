package outages

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/observe/api"
)

// fakeTunnel loses each node's first probes, and all probes to the nodes in cut.
type fakeTunnel struct {
	*fakeNetwork
	cut     map[string]bool
	sent    map[string]int
	doubted []string
}

func newTunnel(x fixture, f *fakeNetwork, cut ...string) *fakeTunnel {
	tunnel := &fakeTunnel{fakeNetwork: f, cut: map[string]bool{}, sent: map[string]int{}}
	for _, node := range cut {
		tunnel.cut[node] = true
	}
	nw := &x.cfg.Network
	nw.CanProbe = func(identity.Node) bool { return true }
	nw.Probe = tunnel.probe
	nw.Doubt = func(n identity.NodeName) { f.with(func() { tunnel.doubted = append(tunnel.doubted, n.Node) }) }
	return tunnel
}

func (f *fakeTunnel) probe(ctx context.Context, n identity.Node, timeout time.Duration) (time.Duration, error) {
	const rtt = 800 * time.Millisecond
	var reply <-chan time.Time
	f.with(func() {
		f.sent[n.Name]++
		if f.sent[n.Name] > 3 && !f.cut[n.Name] {
			reply = time.After(rtt)
		}
	})
	select {
	case <-reply:
		return rtt, nil
	case <-time.After(timeout):
		return 0, os.ErrDeadlineExceeded
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

func TestCheckClusterNamesEachSilentNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := &fakeNetwork{outside: accepted}
		x := newFixture(t, f, "", 5)
		x.set(5, identity.Liveness{State: identity.NodeDead})
		newTunnel(x, f, "node5")
		if detail, cause := x.CheckCluster(t.Context(), "west"); cause != "" ||
			detail != "4 replied, of 4 nodes, not counting 1 that gossip reports as down" {
			t.Errorf("with loss and a dead node: %q, %q", detail, cause)
		}

		tunnel := newTunnel(x, f, "node2", "node4", "node5")
		detail, cause := x.CheckCluster(t.Context(), "west")
		if !strings.HasPrefix(detail, "east/node1 gets no reply from west/node2 and west/node4 (2 of 4 nodes") ||
			!strings.Contains(cause, "UDP port 51871 (WireGuard) must be open") || len(tunnel.doubted) != 2 {
			t.Errorf("got %q, %q; to be checked: %v", detail, cause, tunnel.doubted)
		}
	})
}

func TestCheckClusterSamplesALargeOne(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := &fakeNetwork{}
		x := newFixture(t, f, "", 2*sampleSize)
		x.set(77, lost)
		tunnel := newTunnel(x, f, "node77")
		began := time.Now()
		detail, _ := x.CheckCluster(t.Context(), "west")
		if !strings.Contains(detail, "from west/node77 (1 of a sample of 257 of the 512 nodes)") ||
			len(tunnel.sent) != sampleSize+1 || time.Since(began) > 7*time.Second {
			t.Errorf("probed %d nodes in %s: %s", len(tunnel.sent), time.Since(began), detail)
		}
	})
}

func TestInterruptedCheckAccusesNobody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := &fakeNetwork{}
		x := newFixture(t, f, "", 2)
		newTunnel(x, f)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if detail, cause := x.CheckCluster(ctx, "west"); cause != outOfTime || strings.Contains(detail, "west/") {
			t.Errorf("got %q, %q", detail, cause)
		}
	})
}

func TestTimeoutOfABackend(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := &fakeNetwork{}
		x := newFixture(t, f, "", 2)
		newTunnel(x, f, "node2")
		for node, want := range map[string]string{
			"node1": "its node west/node1 responds through the tunnel: check the network policies",
			"node2": "east/node1 cannot reach its node west/node2; no packets get through",
		} {
			code, got := x.ExplainTimeout(t.Context(), identity.NodeName{Cluster: "west", Node: node})
			try := api.Try{Error: "i/o timeout", Code: code}
			if try.NodeResponds() != (node == "node1") || try.NodeUnreachable() != (node == "node2") {
				t.Errorf("%s has the code %q", node, code)
			}
			if !strings.HasPrefix(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	})
}
