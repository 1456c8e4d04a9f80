package workloads

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"causeway/identity/spiffe/svid"
	"causeway/kvstore"
)

// ownBundle returns the node's roots as the bundle of another trust domain.
func (n *node) ownBundle(domain string) []byte {
	trust, err := n.Issuer.Trust(n.Context())
	n.check(err)
	return svid.Bundle{Domain: domain, Roots: trust.Bundle.Roots}.Encode()
}

// wantDomains waits until a pod gets exactly these bundles.
func (n *node) wantDomains(want ...string) {
	n.Helper()
	c := n.client("127.0.0.2")
	defer c.Close()
	n.eventually(func() error {
		set, err := c.FetchX509Bundles(n.Context())
		if err != nil {
			return err
		}
		var got []string
		for _, b := range set.Bundles() {
			got = append(got, b.TrustDomain().Name())
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("the pod has the bundles %q, want %q", got, want)
		}
		return nil
	})
}

func TestForeignBundlesReplaceNoClustersAndSurviveARestart(t *testing.T) {
	t.Parallel()
	east := newNode(t, "east", time.Hour)
	other := newNode(t, "other", time.Hour)
	f := &svid.Federation{}
	for _, domain := range []string{"corp.example", "east.mesh", "west.mesh"} {
		f.Foreign = append(f.Foreign, svid.ForeignDomain{Name: domain, Bundle: other.ownBundle(domain)})
	}
	east.SetFederation(f)
	east.wantDomains("corp.example", "east.mesh")
	east.wantProblem("trust domain east.mesh belongs to cluster east")
	east.wantProblem("trust domain west.mesh belongs to cluster west")
	east.mustFetch("127.0.0.2") // It verifies the SVID against the pod's own bundle.

	east.failure.Store(new(errors.New("controller: connection refused")))
	east.stop()
	east.start()
	east.wantDomains("corp.example", "east.mesh")

	// A controller that has not read its state yet removes nothing.
	east.SetFederation(&svid.Federation{Unknown: true, Problems: []string{"still loading"}})
	east.failure.Store(nil)
	east.wantProblem("still loading")
	east.wantDomains("corp.example", "east.mesh")

	east.SetFederation(&svid.Federation{})
	east.wantDomains("east.mesh")
}

func TestPeerNeedsADeclarationForACustomTrustDomain(t *testing.T) {
	t.Parallel()
	east := newNode(t, "east", time.Hour)
	west := newNode(t, "west", time.Hour)
	publish := func(domain string) {
		east.check(west.etcd.Put(t.Context(), svid.BundleKey("west"), west.ownBundle(domain)))
	}
	publish("prod.example")
	east.setPeers(map[string]kvstore.Store{"west": west.etcd})
	east.wantProblem(`set "west: prod.example" under "peers"`)
	east.wantDomains("east.mesh")

	east.SetFederation(&svid.Federation{PeerDomains: map[string]string{"west": "prod.example", "north": "n.example"}})
	east.wantDomains("east.mesh", "prod.example")
	for domain, owner := range map[string]string{"n.example": "north", "south.mesh": "south", "east.mesh": "east"} {
		publish(domain)
		east.wantProblem("trust domain " + domain + " belongs to cluster " + owner)
		east.wantDomains("east.mesh", "prod.example")
	}

	east.SetFederation(&svid.Federation{})
	east.wantDomains("east.mesh")
}

func TestSVIDIsReissuedWhenItsDNSNamesChange(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", time.Hour)
	old := n.mustFetch("127.0.0.2").Certificates[0]
	report := func(names ...string) (due bool) {
		n.server.mu.Lock()
		defer n.server.mu.Unlock()
		for _, p := range n.server.callers.pods {
			n.server.callers.renewOutdatedNames(map[string]uint64{p.UID: svid.NamesDigest(names)})
			due = p.credential.due(time.Now())
		}
		return due
	}
	if report() {
		t.Error("an SVID with the right names is reissued")
	}
	report("web.shop.svc")
	n.eventually(func() error {
		if n.mustFetch("127.0.0.2").Certificates[0].Equal(old) {
			return errors.New("the pod still has its first SVID")
		}
		return nil
	})
}
