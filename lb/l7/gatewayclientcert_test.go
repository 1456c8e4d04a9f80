package l7

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/lb/routing"
)

// issued is a certificate with its key and the intermediates above it.
type issued struct{ tls.Certificate }

// issueFrom signs a certificate, which is self-signed if by is nil. A name that ends
// in "CA" may sign others.
func issueFrom(t *testing.T, by *issued, name string, lifetime time.Duration) *issued {
	t.Helper()
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name, Organization: []string{"Shop, Inc"}}, DNSNames: []string{name + ".test"},
		NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(lifetime), BasicConstraintsValid: true,
	}
	template.IsCA = strings.HasSuffix(name, "CA")
	if template.IsCA {
		template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	}
	parent := template
	signer := any(key)
	above := [][]byte(nil)
	if by != nil {
		parent = by.Leaf
		signer = by.PrivateKey
		above = by.Certificate.Certificate
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		t.Fatal(err)
	}
	leaf, _ := x509.ParseCertificate(der)
	return &issued{tls.Certificate{Certificate: append([][]byte{der}, above...), PrivateKey: key, Leaf: leaf}}
}

func (c *issued) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw}))
}

func (c *issued) crl(t *testing.T, lifetime time.Duration, revoked ...*issued) string {
	t.Helper()
	list := &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now().Add(-2 * time.Hour), NextUpdate: time.Now().Add(lifetime),
	}
	for _, r := range revoked {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: r.Leaf.SerialNumber, RevocationTime: list.ThisUpdate})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, c.Leaf, c.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
}

// certificateBed is a gateway for secure.test, which has a filter, and open.test.
type certificateBed struct {
	*edge
	server keyPair
	web    routing.Backend
	asked  atomic.Int32 // how often clients were asked for a certificate
}

func newCertificateBed(t *testing.T) *certificateBed {
	b := &certificateBed{edge: newEdge(t, nil)}
	b.server, b.web = b.certificate("both", "secure.test", "open.test"), b.httpService(t, "web", nil, nil)
	b.listen(https("web", "", b.server))
	return b
}

func (b *certificateBed) require(filters ...routing.ClientCertificate) {
	secure := under("/", b.web)
	open := under("/", b.web)
	secure.Host = "secure.test"
	open.Host = "open.test"
	for _, c := range filters {
		secure.Filters = append(secure.Filters, routing.Filter{ClientCertificate: &c})
	}
	b.route(routing.KindIngress, "web", secure, open)
}

// client presents a certificate, whatever CAs the gateway names, or none if it is nil.
func (b *certificateBed) client(http2 bool, c *issued) *http.Transport {
	cfg := trusting(b.server)
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		b.asked.Add(1)
		if c == nil {
			return new(tls.Certificate), nil
		}
		return &c.Certificate, nil
	}
	return clientOf(b.t, b.address, http2, cfg)
}

func TestClientCertificateFilterVerifies(t *testing.T) {
	b := newCertificateBed(t)
	root := issueFrom(t, nil, "rootCA", time.Hour)
	foreign := issueFrom(t, nil, "otherCA", time.Hour)
	middle := issueFrom(t, root, "middleCA", time.Hour)
	namesake := issueFrom(t, nil, "rootCA", time.Hour)
	clients := []*issued{
		nil, issueFrom(t, root, "alice", time.Hour), issueFrom(t, middle, "bob", time.Hour),
		issueFrom(t, foreign, "alice", time.Hour), issueFrom(t, root, "alice", -time.Hour),
	}
	type filter = routing.ClientCertificate
	cas := root.pem()
	rootCRL := root.crl(t, time.Hour)
	middleCRL := middle.crl(t, time.Hour)
	// The statuses are for no certificate, alice, bob, a stranger and an expired alice.
	for name, tc := range map[string]struct {
		filter   filter
		statuses string
	}{
		"required":      {filter{CAs: cas}, "403 200 200 403 403"},
		"no CA":         {filter{}, "403 403 403 403 403"},
		"optional":      {filter{CAs: cas, Optional: true}, "200 200 200 403 403"},
		"any issuer":    {filter{CAs: cas, Optional: true, AnyIssuer: true}, "200 200 200 200 403"},
		"depth 0":       {filter{CAs: cas, Depth: new(0)}, "403 200 403 403 403"},
		"depth 1":       {filter{CAs: cas, Depth: new(1)}, "403 200 200 403 403"},
		"subject":       {filter{CAs: cas, Subject: "^CN=bob,"}, "403 403 200 403 403"},
		"bad subject":   {filter{CAs: cas, Subject: "(", Optional: true}, "403 403 403 403 403"},
		"SANs":          {filter{CAs: cas, SANs: []string{"x", "Alice.test"}}, "403 200 403 403 403"},
		"revoked":       {filter{CAs: cas, CRL: root.crl(t, time.Hour, clients[1])}, "403 403 200 403 403"},
		"revoked CA":    {filter{CAs: cas + middle.pem(), CRL: root.crl(t, time.Hour, middle)}, "403 200 403 403 403"},
		"expired CRL":   {filter{CAs: cas, CRL: root.crl(t, -time.Hour)}, "403 403 403 403 403"},
		"forged CRL":    {filter{CAs: cas, CRL: namesake.crl(t, time.Hour)}, "403 403 403 403 403"},
		"malformed CRL": {filter{CAs: cas, CRL: "x"}, "403 403 403 403 403"},

		"nginx":            {filter{CAs: cas, Nginx: true, Subject: "CN=alice"}, "400 200 403 400 400"},
		"nginx, optional":  {filter{CAs: cas, Nginx: true, Optional: true, Subject: "CN=a"}, "403 200 403 400 400"},
		"nginx, page":      {filter{CAs: cas, Nginx: true, Subject: "=alice", ErrorPage: "/e"}, "302 200 403 302 302"},
		"nginx, some CRLs": {filter{CAs: cas, Nginx: true, CRL: rootCRL}, "400 200 400 400 400"},
		"nginx, all CRLs":  {filter{CAs: cas, Nginx: true, CRL: rootCRL + middleCRL}, "400 200 200 400 400"},
	} {
		b.require(tc.filter)
		var got []string
		for _, c := range clients {
			got = append(got, statusesOf(t, b.client(false, c), 1, "GET https://secure.test/"))
		}
		want(t, name, strings.Join(got, " "), tc.statuses)
	}
}

func TestClientCertificateFilterDescribesTheClient(t *testing.T) {
	b := newCertificateBed(t)
	b.configure(func(g *routing.Gateway) { g.TrustedHops = 1 }) // Even a trusted proxy is not believed.
	root := issueFrom(t, nil, "rootCA", time.Hour)
	alice := issueFrom(t, root, "alice", time.Hour)
	seenOf := func(c *issued) http.Header {
		return send(t, b.client(true, c), "GET https://secure.test/", "Client-Cert: forged", "Ssl-Client-Cert: forged",
			"Ssl-Client-Verify: SUCCESS", "Ssl-Client-Subject-Dn: forged", "Ssl_Client_Issuer_Dn: forged").seen.Header
	}
	nginx := func(h http.Header) string {
		if strings.Contains(fmt.Sprint(h), "forged") {
			t.Errorf("a forged header is in %v", h)
		}
		return fmt.Sprint(h["Ssl-Client-Verify"], h["Ssl-Client-Subject-Dn"], h["Ssl-Client-Issuer-Dn"])
	}
	b.require(routing.ClientCertificate{CAs: root.pem(), Optional: true})
	h := seenOf(alice)
	want(t, "Client-Cert", h.Get("Client-Cert"), ":"+base64.StdEncoding.EncodeToString(alice.Leaf.Raw)+":")
	want(t, "nginx's headers", nginx(h)+nginx(seenOf(nil)), "[] [] [][] [] []")

	b.require(routing.ClientCertificate{CAs: root.pem(), Optional: true, AnyIssuer: true, Nginx: true, Forward: true})
	h = seenOf(alice)
	want(t, "verified", nginx(h), `[SUCCESS] [CN=alice,O=Shop\, Inc] [CN=rootCA,O=Shop\, Inc]`)
	forwarded, _ := url.PathUnescape(h.Get("Ssl-Client-Cert"))
	want(t, "the certificate", forwarded, alice.pem())
	want(t, "none", nginx(seenOf(nil)), "[NONE] [] []")
	want(t, "unverified", seenOf(issueFrom(t, nil, "eve", time.Hour)).Get("Ssl-Client-Verify"),
		"FAILED:self-signed certificate")
}

func TestClientCertificateFilterOnOpenConnections(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		b := newCertificateBed(t)
		root := issueFrom(t, nil, "rootCA", time.Hour)
		alice := issueFrom(t, root, "alice", time.Hour)
		b.require()
		sessions := tls.NewLRUClientSessionCache(4)
		resuming := func(c *issued) *http.Transport {
			client := b.client(http2, c)
			client.TLSClientConfig.ClientSessionCache = sessions
			return client
		}
		early := resuming(alice)
		want(t, "without the filter", send(t, early, "GET https://secure.test/").StatusCode, 200)

		b.require(routing.ClientCertificate{CAs: root.pem()})
		want(t, "an older connection", send(t, early, "GET https://secure.test/").StatusCode, 421)
		c := resuming(alice)
		want(t, "another host", send(t, c, "GET https://open.test/").StatusCode, 200)
		want(t, "its connection", send(t, c, "GET https://open.test/", "Host: secure.test").StatusCode, 421)
		want(t, "handshakes that asked", b.asked.Load(), 0)
		want(t, "with an older session", send(t, c, "GET https://secure.test/").StatusCode, 200)
		want(t, "after alice's session", send(t, resuming(nil), "GET https://secure.test/").StatusCode, 403)

		b.require(routing.ClientCertificate{CAs: root.pem(), CRL: root.crl(t, time.Hour, alice)})
		want(t, "revoked", send(t, c, "GET https://secure.test/").StatusCode, 403)
		b.require(routing.ClientCertificate{CAs: issueFrom(t, nil, "newCA", time.Hour).pem()})
		want(t, "another CA", send(t, c, "GET https://secure.test/").StatusCode, 403)
		b.require(routing.ClientCertificate{CAs: root.pem()})
		want(t, "the CA again", send(t, c, "GET https://secure.test/").StatusCode, 200)

		b.listen(plain)
		b.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
		b.require(routing.ClientCertificate{CAs: root.pem(), Optional: true})
		o := send(t, clientOf(t, b.address, http2, nil), "GET http://secure.test/", "X-Forwarded-Proto: https")
		want(t, "plain HTTP", o.StatusCode, 403)
	})
}

func TestListenersAndServicesAskForClientCertificates(t *testing.T) {
	root := issueFrom(t, nil, "rootCA", time.Hour)
	alice := issueFrom(t, root, "alice", time.Hour)
	stranger := issueFrom(t, nil, "stranger", time.Hour)
	filter := routing.Filter{ClientCertificate: &routing.ClientCertificate{CAs: root.pem()}}
	for scope, restrict := range map[string]func(*certificateBed){
		"listener": func(b *certificateBed) { b.listen(listenerWith(https("web", "", b.server), filter)) },
		"Service":  func(b *certificateBed) { b.putRows(filtersRow(b.web.ServicePort, filter)) },
	} {
		b := newCertificateBed(t)
		b.require()
		restrict(b)
		// The client chooses by the CAs that the gateway names.
		cfg := trusting(b.server)
		cfg.Certificates = []tls.Certificate{stranger.Certificate, alice.Certificate}
		want(t, scope, send(t, clientOf(t, b.address, true, cfg), "GET https://open.test/").StatusCode, 200)
		want(t, scope+", without", send(t, b.client(true, nil), "GET https://open.test/").StatusCode, 403)
	}
}
