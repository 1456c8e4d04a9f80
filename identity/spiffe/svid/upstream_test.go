package svid

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/identity/spiffe/upstream"
)

// useUpstream restarts both issuers with an upstream.
func (c *cluster) useUpstream() {
	cfg := c.issuers[0].cfg
	cfg.Upstream = UpstreamEtcdStore{c.store.Etcd}
	c.issuers = [2]*Issuer{must(NewIssuer(cfg)), must(NewIssuer(cfg))}
	c.sync()
}

// renewUnder stores an intermediate, as a renewer does.
func (c *cluster) renewUnder(root *testCA, lifetime time.Duration) {
	expires := c.now.Add(lifetime).Truncate(time.Second)
	pair := newTestCA(root, newKey(), func(cert *x509.Certificate) { cert.NotAfter = expires }).under(root)
	data := must(json.Marshal(upstream.Record{Current: &upstream.Intermediate{
		Chain: pair.Chain, Key: pair.Key, Roots: pair.Roots, Obtained: c.now, Expires: expires,
	}}))
	store := UpstreamEtcdStore{c.store.Etcd}
	must(0, store.Save(c.Context(), data, must(store.Load(c.Context())).Version))
	c.sync()
}

func TestSwitchToAnUpstreamHasNoOutage(t *testing.T) {
	c := newCluster(t, nil)
	c.useUpstream()
	c.pass(time.Hour) // The upstream has not responded.
	if trust := must(c.issuers[0].Trust(t.Context())); trust.Problem != "" || trust.RenewalProblem == "" {
		t.Errorf("problem %q, renewal problem %q", trust.Problem, trust.RenewalProblem)
	}
	for range 2 {
		old := c.published()
		root := newTestCA(nil, newKey())
		for range 9 { // Each renewal comes before the new root's wait is over.
			c.renewUnder(root, 3*time.Hour)
			c.pass(20 * time.Minute)
		}
		c.wantReplaced(old)
	}
}

func TestSVIDsDoNotOutliveTheIntermediate(t *testing.T) {
	c := newCluster(t, nil)
	c.useUpstream()
	c.renewUnder(newTestCA(nil, newKey()), 3*time.Hour)
	c.pass(170 * time.Minute)
	chain := must(c.sign())
	trust := must(c.issuers[0].Trust(t.Context()))
	if !chain[0].NotAfter.Equal(chain[1].NotAfter) || !strings.Contains(trust.RenewalProblem, "expires at") {
		t.Errorf("the SVID ends at %v and its CA at %v; warning %q", chain[0].NotAfter, chain[1].NotAfter, trust.RenewalProblem)
	}
	c.now = c.now.Add(20 * time.Minute)
	c.sync()
	if _, err := c.sign(); !strings.Contains(fmt.Sprint(err), "the intermediate CA expired at") {
		t.Errorf("after the expiry: %v", err)
	}
}

func TestNoCAIsGeneratedWhileAnUpstreamIsAwaited(t *testing.T) {
	c := newCluster(t, &KeyPair{}) // It stores no CA.
	c.issuers[0].cfg.External = nil
	c.useUpstream()
	if _, err := c.sign(); !strings.Contains(fmt.Sprint(err), "has not signed an intermediate") {
		t.Errorf("got %v", err)
	}
}
