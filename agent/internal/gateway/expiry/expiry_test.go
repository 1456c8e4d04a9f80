package expiry

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/routing"
)

const day = 24 * time.Hour

// issued returns a certificate in PEM that is valid from now on.
func issued(t *testing.T, subject, issuer string, lifetime time.Duration) string {
	public, private, _ := ed25519.GenerateKey(rand.Reader)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: subject}, NotBefore: time.Now(), NotAfter: time.Now().Add(lifetime)}
	der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}, public, private)
	if err != nil {
		t.Fatal(err)
	}
	return string(pki.EncodePEM("CERTIFICATE", der))
}

type secrets struct {
	chains   map[routing.ID]string
	revision uint64
}

func (s *secrets) Chain(id routing.ID) string { return s.chains[id] }

func (s *secrets) Revision() uint64 { return s.revision }

func (s *secrets) put(name, chain string) routing.ID {
	id := object(routing.KindSecret, name)
	s.chains[id] = chain
	s.revision++
	return id
}

func object(kind, name string) routing.ID {
	return routing.ID{Kind: kind, Namespace: "shop", Name: name}
}

func newInventory(t *testing.T) (*Inventory, *secrets) {
	s := &secrets{chains: map[routing.ID]string{}}
	return &Inventory{Tables: tabletest.New(t), Secrets: s, Listed: func() bool { return true }}, s
}

func (v *Inventory) listen(t *testing.T, l routing.Listener) {
	door := object("Gateway", "door")
	tabletest.Put(t, v.Tables, v.Tables.GatewayListeners, &routing.Listeners{ID: door, Gateway: door, Listeners: []routing.Listener{l}})
}

func (v *Inventory) want(t *testing.T, messages ...string) {
	t.Helper()
	problems := v.Problems()
	if got := problems.Messages(); !slices.Equal(got, messages) {
		t.Fatalf("at %v, the problems are\n%q, want\n%q", time.Now(), got, messages)
	}
	for _, p := range problems {
		if !p.Degraded || p.Since.IsZero() {
			t.Errorf("a certificate fails the node, or has no age: %+v", p)
		}
	}
}

func TestTimeAloneRaisesAProblem(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		v, s := newInventory(t)
		v.listen(t, routing.Listener{Certificates: []routing.ID{s.put("tls", issued(t, "shop", "ca", 90*day))}})

		time.Sleep(75 * day)
		v.want(t)
		time.Sleep(2 * day)
		v.want(t, "the certificate in Secret/shop/tls expires at 2000-03-31T00:00:00Z (used by Gateway/shop/door): renew it")
		time.Sleep(14 * day)
		v.want(t, "the certificate in Secret/shop/tls expired at 2000-03-31T00:00:00Z (used by Gateway/shop/door): renew it")

		s.put("tls", issued(t, "shop", "ca", 90*day))
		v.want(t)
	})
}

func TestCertificateThatIsRenewedInTimeIsNoProblem(t *testing.T) {
	for _, lifetime := range []time.Duration{time.Hour, day, 6 * day, 90 * day} {
		bubble.Test(t, func(t *testing.T) {
			v, s := newInventory(t)
			v.listen(t, routing.Listener{Certificates: []routing.ID{s.put("tls", issued(t, "shop", "ca", lifetime))}})

			time.Sleep(lifetime * 3 / 4)
			v.want(t)
			time.Sleep(lifetime * 3 / 20)
			if len(v.Problems()) != 1 {
				t.Errorf("with a tenth of %s left, there is no problem", lifetime)
			}
		})
	}
}

func TestEveryUseOfACertificateIsFound(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		v, s := newInventory(t)
		short := issued(t, "short", "root", day)
		long := issued(t, "long", "root", 100*day)

		v.listen(t, routing.Listener{ClientCAs: short, Certificates: []routing.ID{
			s.put("old-issuer", issued(t, "shop", "short", 100*day)+short),
			s.put("old-cross-signature", issued(t, "shop", "long", 100*day)+long+issued(t, "root", "older", day)),
			object(routing.KindSecret, "not-read-yet"),
		}})
		tabletest.Put(t, v.Tables, v.Tables.Gateways, &routing.Gateway{ID: object("Gateway", "door"), ClientCertificate: s.put("client", short)})
		s.put("unused", short)

		backend := func(name string, tls routing.BackendTLS) routing.Backend {
			return routing.Backend{Service: lb.Name{Namespace: "shop", Name: name}, TLS: &tls}
		}
		tabletest.Put(t, v.Tables, v.Tables.GatewayRoutes, &routing.Route{
			ID:           object(routing.KindIngress, "web"),
			Certificates: []routing.HostCertificate{{Certificate: s.put("ingress", short)}},
			Filters: []routing.Filter{
				{ClientCertificate: &routing.ClientCertificate{CAs: short}}, {Auth: &routing.Auth{TLS: &routing.BackendTLS{CAs: short}}},
			},
			Rules: []routing.Rule{{Backends: []routing.Backend{
				backend("api", routing.BackendTLS{CAs: short, ClientCertificate: s.put("to-api", short)}),
				backend("rotated", routing.BackendTLS{CAs: short + long}),
			}}},
		})

		time.Sleep(2 * day)
		var got []string
		for _, p := range v.Problems() {
			got = append(got, p.Subject.Name)
		}
		want := []string{
			"Service/shop/api:backend-cas", "Secret/shop/client", "Gateway/shop/door:client-cas", "Secret/shop/ingress",
			"Secret/shop/old-issuer:issuer", "Secret/shop/to-api", "Ingress/shop/web:backend-cas", "Ingress/shop/web:client-cas",
		}
		if !slices.Equal(got, want) {
			t.Errorf("the problems are about\n%q, want\n%q", got, want)
		}
	})
}

func TestManyCertificatesDoNotFloodTheStatus(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		v, s := newInventory(t)
		var l routing.Listener
		for i := range 3 * maxProblems {
			l.Certificates = append(l.Certificates, s.put(fmt.Sprint("tls", i), issued(t, "shop", "ca", day-time.Duration(i)*time.Minute)))
		}
		v.listen(t, l)

		time.Sleep(2 * day)
		problems := v.Problems()
		if len(problems) != maxProblems+1 || problems[0].Subject.Name != fmt.Sprint("Secret/shop/tls", 3*maxProblems-1) {
			t.Errorf("got %d problems, beginning with %v", len(problems), problems[0])
		}
	})
}
