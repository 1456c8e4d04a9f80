package peering

import (
	"errors"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/internal/renewal"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
)

func TestRenew(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	before := east.peer("west")
	theirs := west.peer("east")
	cert := func(p records.Peer) string { return mustCert(t, p.Cert).Subject.CommonName }

	east.renewer.RenewDue(t.Context())
	if east.peer("west").Cert != before.Cert {
		t.Error("renewed what is not due")
	}
	// Two thirds of its lifetime have passed.
	later := 65 * 24 * time.Hour
	east.clock.set(later)
	west.clock.set(later)
	east.renewer.RenewDue(t.Context())
	after := east.peer("west")
	if after.Cert == before.Cert || after.Key == before.Key || cert(after) != cert(before) {
		t.Errorf("renewed for user %s, key or certificate is the same", cert(after))
	}
	if until := mustCert(t, after.Cert).NotAfter; !until.After(time.Now().Add(later)) {
		t.Errorf("it ends at %s", until)
	}
	if p := west.peer("east"); !p.UserExpires.After(theirs.UserExpires) || p.User != theirs.User {
		t.Errorf("west's record says %s until %s", p.User, p.UserExpires)
	}
	_, err := east.Ask(t.Context(), after)
	must(t, err)
	if problems := east.Problems(); len(problems) != 0 {
		t.Errorf("problems %q", problems)
	}

	west.stop()
	wantError(t, east.Renew(t.Context(), "west"), "cannot be reached")
	if problems := east.Problems().Messages(); len(problems) != 1 || !strings.HasPrefix(problems[0], "peer west: ") {
		t.Errorf("problems %q", problems)
	}
	wantError(t, east.Renew(t.Context(), "north"), "unknown peer north")
	west.restart()
	must(t, east.Renew(t.Context(), "west"))
	if problems := east.Problems(); len(problems) != 0 { // north is no peer, so it has no certificate to renew
		t.Errorf("problems %q", problems)
	}
}

// An expired certificate grants no access, and the clusters can reconnect.
func TestExpiredCertificate(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	east.clock.set(91 * 24 * time.Hour)
	west.clock.set(91 * 24 * time.Hour)
	_, err := east.Ask(t.Context(), east.peer("west"))
	wantError(t, err, "expired")
	east.mustConnect(west)
	_, err = east.Ask(t.Context(), east.peer("west"))
	must(t, err)
	if len(west.readers()) != 1 || len(east.readers()) != 1 {
		t.Errorf("users %q and %q", west.readers(), east.readers())
	}
}

// The serving certificate is reissued when it is due, and when the CA changes.
func TestServingCertificate(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	first := west.ServingCert()
	west.clock.set(20 * time.Hour)
	east.clock.set(20 * time.Hour)
	_, err := east.Ask(t.Context(), east.peer("west"))
	must(t, err)
	if west.ServingCert().Equal(first) {
		t.Error("served with a certificate that is due")
	}
	authority := mustGet[*pki.Authority](t)(pki.NewAuthority("west", west.Now()))
	must(t, west.Store.Put(t.Context(), castore.Key, castore.Encode(authority)))
	testenv.Eventually(t, "the new authority is in use", func() bool {
		got, err := west.Authority(t.Context())
		return err == nil && got.Fingerprint() == authority.Fingerprint()
	})
	_, err = east.Ask(t.Context(), east.peer("west"))
	wantError(t, err, "has fingerprint "+authority.Fingerprint().String(), "the record specifies ",
		"cluster west has a new CA")
	if errors.Is(err, records.ErrLeft) {
		t.Error("taken for a peer that has left")
	}
}

// A certificate other than the requested one is not written to the record.
func TestRenewedIsChecked(t *testing.T) {
	authority := mustGet[*pki.Authority](t)(pki.NewAuthority("west", time.Now()))
	issue := func(by *pki.Authority, user string) pki.Pair {
		return mustGet[pki.Pair](t)(by.Issue(pki.Request{User: user}, time.Now()))
	}
	const user = "peer-east-aaaaaaaa"
	first := issue(authority, user)
	good := issue(authority, user)
	p := records.Peer{Authority: string(authority.CertPEM()), Cert: string(first.Cert), Key: string(first.Key)}
	_, err := p.Renewed(good.Cert, good.Key, "east", time.Now())
	must(t, err)
	stranger := mustGet[*pki.Authority](t)(pki.NewAuthority("west", time.Now()))
	for want, cert := range map[string][]byte{
		"instead of " + user:                issue(authority, "peer-east-bbbbbbbb").Cert,
		"not a user of cluster east":        issue(authority, "peer-north-aaaaaaaa").Cert,
		"not signed by the accompanying CA": issue(stranger, user).Cert,
		"does not match":                    first.Cert,
		"certificate":                       nil,
	} {
		_, err := p.Renewed(cert, good.Key, "east", time.Now())
		wantError(t, err, want)
	}
}

func TestRenewalProblemEndsWithItsCause(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	for _, c := range []struct {
		name  string
		fix   func()
		after time.Duration
	}{
		{"the peer is back", func() {}, renewal.LastRetry + time.Second},
		{"a reconnect", func() {
			mustGet[Disconnected](t)(east.Disconnect(t.Context(), "west", true))
			east.mustConnect(west)
		}, 0},
		{"a disconnect", func() { mustGet[Disconnected](t)(east.Disconnect(t.Context(), "west", true)) }, 0},
	} {
		west.stop()
		wantError(t, east.Renew(t.Context(), "west"), "cannot be reached")
		east.renewer.Recheck(t.Context(), time.Now())
		if len(east.Problems()) != 1 {
			t.Errorf("before %s: problems %q", c.name, east.Problems())
		}
		west.restart()
		c.fix()
		testenv.Eventually(t, "no problem after "+c.name, func() bool {
			east.renewer.Recheck(t.Context(), time.Now().Add(c.after))
			return len(east.Problems()) == 0
		})
	}
}

func TestRenewalWhileClocksAreAhead(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	for _, ahead := range []time.Duration{70 * 24 * time.Hour, 0} {
		east.clock.set(ahead)
		west.clock.set(ahead)
		east.renewer.RenewDue(t.Context())
		if _, err := east.Ask(t.Context(), east.peer("west")); err != nil || len(east.Problems()) > 0 {
			t.Errorf("%s ahead: %v, problems %q", ahead, err, east.Problems())
		}
	}
}
