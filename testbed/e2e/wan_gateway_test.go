package e2e

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// newGatewayBed applies a Gateway in east as soon as the test-bed is up.
func newGatewayBed(t *testing.T, o testbed.Options) (b announceBed, vip netip.Addr) {
	b = announceBed{policyBed: newPolicyBed(t, o)}
	b.world = b.outsider("east")
	unused := b.world.v4.As4()
	unused[3] = 200
	vip = netip.AddrFrom4(unused)
	_, err := b.agent("east").ApplyServices(t.Context(), []byte(shop))
	b.must(err)
	applyBed{mesh: b.mesh}.gateway(fmt.Sprintf(announcedGateway, vip), "apply", "-f", "-")
	return b, vip
}

func TestFirstGatewayWorksAtOnce(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	parallel(t)
	b, vip := newGatewayBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1})
	applied := time.Now()
	b.eventually("the Gateway responds", func() string {
		if status, err := statusAt(b.world, vip, "/ping", 200*time.Millisecond); status != http.StatusFound {
			return fmt.Sprint(status, err)
		}
		return ""
	})
	took := time.Since(applied)
	promiseWithin(t, "a new cluster's first Gateway responds", took, time.Second)
	if took > 15*time.Second {
		t.Errorf("the first Gateway responded after %s", took)
	}
}

func TestRebootedNodeTakesNoAddressThatItCannotServe(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	parallel(t)
	b, vip := newGatewayBed(t, testbed.Options{Nodes: 2})
	b.awaitStatus(b.world, vip, "/ping", http.StatusFound)
	owner := b.announcer(vip, b.nodesOf("east")...)
	other := b.without(owner)[0]
	b.server("east", other, "server")
	b.awaitStatus(b.world, vip, "/", http.StatusOK)
	// steady resolves the address again for each request.
	steady := func(when, node string, d time.Duration) {
		t.Helper()
		var problem string
		testenv.Poll(d, func() bool {
			b.neighbor(vip, true)
			status, err := statusAt(b.world, vip, "/", 5*time.Second)
			if mac := b.neighbor(vip, false); status != http.StatusOK || mac != b.macOf(node) {
				problem = fmt.Sprintf("status %d, %v, from %s", status, err, mac)
			}
			return problem != ""
		})
		if problem != "" {
			t.Fatalf("%s, %s does not serve %s alone: %s", when, node, vip, problem)
		}
	}
	restart := func(v testbed.Victim) {
		b.kill(v)
		b.start(v)
	}
	b.wantOnlyAnnouncer(vip, owner)
	restart(testbed.Victim{Kind: "agent", Cluster: "east", Node: owner})
	restart(testbed.Victim{Kind: "agent", Cluster: "east", Node: other})
	steady("after the agents' restarts", owner, 2*time.Second)

	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	west := testbed.Victim{Kind: "cluster", Cluster: "west"}
	node := testbed.Victim{Kind: "node", Cluster: "east", Node: owner}
	b.kill(etcd)
	b.kill(west)
	for _, keepKernel := range []bool{true, false} {
		b.kill(node)
		b.awaitNeighbor(vip, other)
		if !keepKernel {
			b.clearKernel(owner, vip)
		}
		b.start(node)
		b.eventually("gossip sees the node again", func() string {
			for _, n := range b.statusOf(other).Gossip.Nodes {
				if n.Cluster == "east" && n.State != identity.NodeAlive {
					return fmt.Sprint(n)
				}
			}
			return ""
		})
		steady(fmt.Sprintf("after a return without etcd (kernel kept: %t)", keepKernel), other, 2*time.Second)
	}

	b.start(etcd)
	b.announcer(vip, b.nodesOf("east")...)
	steady("while the rebooted node lacks a peer", other, 3*time.Second)

	// A node's own pods use its proxy, which must not wait 15 s for that peer.
	b.kill(node)
	b.clearKernel(owner, vip)
	b.start(node)
	started := time.Now()
	b.awaitStatus(b.party("east/default/client", owner), vip, "/", http.StatusOK)
	if took := time.Since(started); took > 11*time.Second {
		t.Errorf("with a peer down, a rebooted node served a local backend after %s", took)
	}
	steady("after a reboot with the peer down", other, time.Second)

	b.start(west)
	b.awaitNeighbor(vip, owner)
	b.wantOnlyAnnouncer(vip, owner)
}

// clearKernel removes the BPF objects of a dead node, its last known state and the
// local route of vip, which a Kubernetes node loses in a reboot.
func (b announceBed) clearKernel(node string, vip netip.Addr) {
	b.must(os.RemoveAll(b.bed.Internals().Path("east", node, "state", "last-known")))
	pins, err := filepath.Glob(filepath.Join(b.bed.PinDir("east", node), "*"))
	if err != nil || len(pins) == 0 {
		b.Fatalf("no pins of %s: %v", node, err)
	}
	for _, pin := range pins {
		if filepath.Ext(pin) != ".debug" { // bpffs's own files
			b.must(os.RemoveAll(pin))
		}
	}
	b.must(host.WithHandle(b.bed.Internals().NodeNS("east", node), func(h *netlink.Handle) error {
		routes, err := h.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{}, netlink.RT_FILTER_TABLE)
		for _, r := range routes {
			if r.Dst != nil && r.Dst.IP.Equal(vip.AsSlice()) {
				err = h.RouteDel(&r)
			}
		}
		return err
	}))
}
