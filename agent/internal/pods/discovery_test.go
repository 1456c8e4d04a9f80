package pods

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/k8s/watch"
)

func TestStaticPodStaysAttachedUnderEitherUID(t *testing.T) {
	address := netip.MustParseAddr("10.1.0.7")
	running := []watch.RunningPod{{Name: "web", UID: "hash", MirrorUID: "mirror", Addresses: []netip.Addr{address}}}

	for uid, want := range map[string]bool{"hash": false, "mirror": false, "other": true} {
		if got := hasMoved(identity.Endpoint{Name: "web", UID: uid, Address: address}, running); got != want {
			t.Errorf("with UID %s, hasMoved is %t", uid, got)
		}
	}
}

// The pod keeps running, so nothing may say that it has left.
func TestAFailedAttachWithdrawsNothing(t *testing.T) {
	n := startDualStackNode(t)
	r := n.pods.registry
	pod := identity.Endpoint{
		Namespace: "default", Name: "web", UID: "1", Sandbox: identity.FoundSandbox("1"), NetNS: "/proc/self/ns/net",
		HostLink: "veth1", Address: netip.MustParseAddr("10.1.1.200"), Labels: identity.Labels{"app": "web"},
	}
	r.cfg.Admit = func(_ context.Context, ep identity.Endpoint) error {
		if !ep.Found() {
			return nil
		}

		// Publications follow the order of the endpoints.
		later := n.add(t, "later")
		tabletest.Until(t, n.tables, n.tables.Publications, "only the later pod is published", func(txn statedb.ReadTxn) bool {
			return n.published(txn, "addresses") == later.Address.String()+" "+later.Address6.String()
		})
		return errors.New("its policies do not fit")
	}
	if _, err := r.connect(t.Context(), pod, r.attachIfUnused); err == nil || len(n.pods.Departures()) > 0 {
		t.Fatalf("got the error %v and the departures %v, want only an error", err, n.pods.Departures())
	}

	r.cfg.Admit = nil
	if _, err := r.connect(t.Context(), pod, r.attachIfUnused); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, n.tables, n.tables.Publications, "the attached pod is published", func(txn statedb.ReadTxn) bool {
		return strings.Contains(n.published(txn, "addresses"), pod.Address.String())
	})
}
