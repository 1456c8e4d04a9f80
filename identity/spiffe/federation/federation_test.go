package federation

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	spiffefederation "github.com/spiffe/go-spiffe/v2/federation"
	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"causeway/identity/spiffe/svid"
	"causeway/kvstore/fake"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// cluster is an issuer and a federator that the test steps.
type cluster struct {
	*testing.T
	*Federator
	ca *svid.EtcdStore
	// ahead moves the federator's clock, but not that of certificates.
	ahead       time.Duration
	declaration Declaration
	// target is the test server that every connection goes to.
	target string
}

func newCluster(t *testing.T, domain string) *cluster {
	etcd := fake.NewMemory()
	t.Cleanup(func() { etcd.Close() })
	c := &cluster{T: t, ca: &svid.EtcdStore{Etcd: etcd, Cluster: "east"}}
	c.start(must(svid.NewIssuer(svid.Config{
		TrustDomain: domain, Cluster: "east", TTL: time.Hour, Store: c.ca, Etcd: etcd,
		Log: slog.New(slog.DiscardHandler),
	})))
	return c
}

func (c *cluster) start(issuer *svid.Issuer) {
	c.Federator = New(Config{
		Store: EtcdStore{c.ca.Etcd}, Source: "the file",
		Declaration: func(context.Context) ([]byte, error) { return json.Marshal(c.declaration) },
	}, issuer)
	c.own.Now = func() time.Time { return time.Now().Add(c.ahead) }
	c.dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, c.target)
	}
	c.step()
}

func (c *cluster) step() {
	if err := c.issuer.Sync(c.Context()); err != nil {
		c.Fatal(err)
	}
	c.syncOwn(c.Context())
	c.syncForeign(c.Context())
	c.renewCertificate(c.Context())
}

// pollAgain steps after the longest refresh interval.
func (c *cluster) pollAgain() {
	c.ahead += maxRefresh + time.Second
	c.step()
}

func (c *cluster) addRoot() {
	if err := c.ca.RequestRotation(c.Context()); err != nil {
		c.Fatal(err)
	}
	c.step()
}

func (c *cluster) trust() svid.Trust { return must(c.issuer.Trust(c.Context())) }

// listen serves the bundle endpoint, and returns its address.
func (c *cluster) listen() string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	done := make(chan error, 1)
	go func() { done <- c.serveOn(c.Context(), listener) }()
	c.Cleanup(func() { <-done })
	return listener.Addr().String()
}

// want checks the only foreign domain.
func (c *cluster) want(roots int, failure string) {
	c.Helper()
	f := c.trust().Federation
	if len(f.Foreign) != 1 {
		c.Fatalf("got %+v, want one foreign domain", f)
	}
	b, _ := svid.DecodeStoredBundle(f.Foreign[0].Bundle)
	got := f.Foreign[0].Error
	if len(b.Roots) != roots || !strings.Contains(got, failure) || (got == "") != (failure == "") {
		c.Fatalf("got %d roots and error %q, want %d and %q", len(b.Roots), got, roots, failure)
	}
}

func TestGoSPIFFEFetchesTheBundleWithBothProfiles(t *testing.T) {
	c := newCluster(t, "prod.example.org")
	domain := spiffeid.RequireTrustDomainFromString("prod.example.org")
	url := "https://" + c.listen()
	auth := spiffefederation.WithSPIFFEAuth(
		must(c.trust().Bundle.SPIFFE()), spiffeid.RequireFromPath(domain, svid.EndpointPath))
	sequence := func(auth spiffefederation.FetchOption, roots int) uint64 {
		t.Helper()
		b := must(spiffefederation.FetchBundle(t.Context(), domain, url, auth))
		hint, _ := b.RefreshHint()
		n, _ := b.SequenceNumber()
		if len(b.X509Authorities()) != roots || hint != 5*time.Minute || n == 0 {
			t.Fatalf("got %s, want %d roots, a hint and a sequence number", must(b.Marshal()), roots)
		}
		return n
	}
	first := sequence(auth, 1)
	c.pollAgain()
	if sequence(auth, 1) != first {
		t.Error("the sequence number changed, but the bundle did not")
	}
	c.addRoot()
	if sequence(auth, 2) <= first {
		t.Error("the sequence number did not grow with a new root")
	}

	web := httptest.NewTLSServer(nil)
	roots := x509.NewCertPool() // It lends its certificate.
	defer web.Close()
	roots.AddCert(web.Certificate())
	c = newCluster(t, domain.Name())
	c.cfg.WebCertificate = func(context.Context) (tls.Certificate, error) { return web.TLS.Certificates[0], nil }
	c.step()
	url = "https://" + c.listen()
	sequence(spiffefederation.WithWebPKIRoots(roots), 1)
}

func TestForeignBundleFollowsItsEndpointAndSurvivesFailures(t *testing.T) {
	ours := newCluster(t, "east.mesh")
	theirs := newCluster(t, "corp.example")
	ours.target = theirs.listen()
	ours.declaration.TrustDomains = []Domain{{
		Name: "corp.example", URL: "https://spire.corp.example", Profile: ProfileSPIFFE,
		EndpointID: "spiffe://corp.example" + svid.EndpointPath, Bundle: string(theirs.trust().Bundle.PEM()),
	}}
	ours.step()
	ours.want(1, "")
	theirs.addRoot()
	ours.step()
	ours.want(1, "") // No poll is due.
	ours.pollAgain()
	ours.want(2, "")

	ours.target = newCluster(t, "corp.example").listen() // It has the name, but another CA.
	ours.pollAgain()
	ours.want(2, "unknown authority")
	ours.start(must(svid.NewIssuer(ours.issuer.Config())))
	ours.want(2, "unknown authority")

	ours.declaration.TrustDomains[0].Profile = "ftp"
	ours.pollAgain()
	ours.want(2, "unknown authority")
	if got := fmt.Sprint(ours.trust().Federation.Problems); !strings.Contains(got, "the file is not applied") {
		t.Errorf("the problems are %s", got)
	}
	published := must(ours.ca.Etcd.Get(t.Context(), svid.BundleKey("east")))
	if b := must(svid.DecodeBundle("east.mesh", published.Value)); len(b.Roots) != 1 {
		t.Errorf("peers get %d roots, want only this cluster's", len(b.Roots))
	}

	removed := ours.lastState()
	for name, d := range map[string]Declaration{"valid": {}, "invalid": {TrustDomains: []Domain{{Name: "other.example"}}}} {
		err := ours.update(t.Context(), func(_ context.Context, s *State) error {
			s.Foreign = append([]entry{}, removed.Foreign...)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		ours.declaration = d
		ours.step()
		if len(ours.trust().Federation.Foreign) > 0 {
			t.Errorf("a domain that the %s declaration no longer names is still trusted", name)
		}
	}
}

func TestBadResponsesKeepTheLastBundle(t *testing.T) {
	ours := newCluster(t, "east.mesh")
	good := must(newCluster(t, "corp.example").trust().Bundle.Document())
	var handler atomic.Pointer[http.HandlerFunc]
	body := func(text string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) }
	}
	handler.Store(new(body(string(good))))
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		(*handler.Load())(w, r)
	}))
	defer server.Close()
	ours.target = server.Listener.Addr().String()
	ours.declaration.TrustDomains = []Domain{{
		Name: "corp.example", URL: "https://example.com/bundle", Profile: ProfileWeb,
		WebCAs: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})),
	}}
	ours.step()
	ours.want(1, "")
	for failure, respond := range map[string]http.HandlerFunc{
		"status 404":       http.NotFound,
		"unable to parse":  body("<html>"),
		"0 roots":          body(`{"keys": []}`),
		"more than 262144": body(strings.Repeat(" ", svid.MaxDocumentBytes) + string(good)),
		"want https":       http.RedirectHandler("http://example.com/", http.StatusFound).ServeHTTP,
		"3 redirects":      http.RedirectHandler("/again", http.StatusFound).ServeHTTP,
	} {
		handler.Store(&respond)
		ours.pollAgain()
		ours.want(1, failure)
	}
}

func TestStaticBundleInBothFormats(t *testing.T) {
	ours := newCluster(t, "east.mesh")
	theirs := newCluster(t, "cluster.local")
	ours.declaration.TrustDomains = []Domain{{Name: "cluster.local", Bundle: string(theirs.trust().Bundle.PEM())}}
	ours.step()
	ours.want(1, "")
	theirs.addRoot()
	ours.declaration.TrustDomains[0].Bundle = string(must(theirs.trust().Bundle.Document()))
	ours.step()
	ours.want(2, "")
}

func TestParseRejects(t *testing.T) {
	const web = "url: 'https://a.example', profile: https_web"
	for text, want := range map[string]string{
		"trustDomain: []":                                     "unknown field",
		"peers: {west: east.mesh}":                            "already belongs to this cluster",
		"peers: {north: a, west: a}":                          "already belongs to peer north",
		"peers: {west: West}":                                 "lower case",
		"trustDomains: [{name: east.mesh, " + web + "}]":      "already belongs to this cluster",
		"peers: {w: a}\ntrustDomains: [{name: a}]":            "already belongs to peer w",
		"trustDomains: [{name: a, " + web + "}, {name: a}]":   "an earlier entry",
		"trustDomains: [{name: a}]":                           "or only bundle",
		"trustDomains: [{name: a, bundle: x}]":                "neither PEM",
		"trustDomains: [{name: a, url: 'http://a'}]":          "want https",
		"trustDomains: [{name: a, url: 'https://u:p@a'}]":     "without a user name",
		"trustDomains: [{name: a, url: 'https://[::1]'}]":     "node-local",
		"trustDomains: [{name: a, url: 'https://a'}]":         "want https_spiffe or https_web",
		"trustDomains: [{name: a, webCAs: x, " + web + "}]":   "no PEM",
		"trustDomains: [" + strings.Repeat("{},", 10) + "{}]": "the limits are",

		"trustDomains: [{name: a, url: 'https://a', profile: https_spiffe, endpointID: 'spiffe://b/c'}]": "ID in a",
		"trustDomains: [{name: a, url: 'https://a', profile: https_spiffe, endpointID: 'spiffe://a/c'}]": "requires bundle",
	} {
		if _, err := Parse([]byte(text), "east.mesh"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestCheckAddress(t *testing.T) {
	local := []netip.Addr{netip.MustParseAddr("10.0.0.5")}
	for allowed, addresses := range map[bool]string{
		true: "10.0.0.6 192.0.2.1 2001:db8::1 fd00:1::1 64:ff9b::c000:201",
		false: "10.0.0.5 ::ffff:10.0.0.5 127.0.0.2 ::1 0.0.0.0 :: 224.0.0.1 fe80::1%eth0 169.254.169.254 " +
			"::ffff:169.254.169.254 64:ff9b::a9fe:a9fe fd00:ec2::254 fd20:ce::254 168.63.129.16 100.100.100.200",
	} {
		for address := range strings.FieldsSeq(addresses) {
			if err := checkAddress(netip.MustParseAddr(address), local); (err == nil) != allowed {
				t.Errorf("%s: %v", address, err)
			}
		}
	}
}

func TestRefreshHintIsBounded(t *testing.T) {
	for hint, want := range map[time.Duration]time.Duration{
		-1: 5 * time.Minute, 0: 5 * time.Minute, time.Second: 5 * time.Second, time.Minute: time.Minute,
		1000 * time.Hour: time.Hour,
	} {
		if got := refreshInterval(hint); got != want {
			t.Errorf("hint %v: got %v, want %v", hint, got, want)
		}
	}
}
