package inspection

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/policy"
)

// corporateCA returns an intermediate that lasts two hours, under a new root.
func corporateCA(t *testing.T, change func(root, intermediate *x509.Certificate)) (*Root, error) {
	var templates [2]*x509.Certificate
	var keys [2]*ecdsa.PrivateKey
	var certs [2]string
	for i := range templates {
		keys[i], _ = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		templates[i] = &x509.Certificate{
			Subject:   pkix.Name{CommonName: rand.Text()},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(2 * time.Hour),
			IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		}
	}
	if change != nil {
		change(templates[0], templates[1])
	}
	for i, template := range templates {
		der, err := x509.CreateCertificate(rand.Reader, template, templates[0], keys[i].Public(), keys[0])
		if err != nil {
			t.Fatal(err)
		}
		certs[i] = string(pki.EncodePEM("CERTIFICATE", der))
	}
	key, _ := x509.MarshalPKCS8PrivateKey(keys[1])
	return ParseExternal("the CA", certs[1], string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})), certs[0])
}

func TestExternalCANeedsRoomForNodeCAs(t *testing.T) {
	for want, change := range map[string]func(root, intermediate *x509.Certificate){
		"path length 0, and needs 1": func(_, c *x509.Certificate) { c.MaxPathLenZero = true },
		"path length 1, and needs 2": func(c, _ *x509.Certificate) { c.MaxPathLen = 1 },
		"for TLS servers":            func(_, c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} },
	} {
		if _, err := corporateCA(t, change); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestNodeCAUnderAnExternalCA(t *testing.T) {
	root, err := corporateCA(t, func(_, c *x509.Certificate) { c.PermittedDNSDomains = []string{"corp.example"} })
	if err != nil {
		t.Fatal(err)
	}
	n := newNode(t)
	n.objects.root = root.WithWarning("Vault is sealed")
	r := n.keys(issuing("api.corp.example", "bank.example"))
	ca, err := x509.ParseCertificate(r.Certificate)
	if err != nil || len(r.Chain) != 1 {
		t.Fatalf("%d intermediates, %v", len(r.Chain), err)
	}
	opts := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	opts.Roots.AppendCertsFromPEM([]byte(root.Bundle()))
	opts.Intermediates.AppendCertsFromPEM(pki.EncodePEM("CERTIFICATE", r.Chain[0]))
	if _, err := ca.Verify(opts); err != nil || ca.NotAfter.After(root.pair.Leaf.NotAfter) {
		t.Errorf("the node's CA ends at %v: %v", ca.NotAfter, err)
	}
	if Permits(ca, "bank.example") || !strings.Contains(r.CAProblem, "do not permit bank.example") || r.CAWarning == "" {
		t.Errorf("domains %v, problem %q, warning %q", ca.PermittedDNSDomains, r.CAProblem, r.CAWarning)
	}
	if r := n.keys(issuing("bank.example")); r.Certificate != nil || r.CAProblem == "" || r.CAWarning != "" {
		t.Errorf("for a policy without a permitted name: CA %t, problem %q, warning %q",
			r.Certificate != nil, r.CAProblem, r.CAWarning)
	}
}

type withoutRoot struct{ objects }

func (withoutRoot) Root(context.Context) (*Root, error) { return nil, Rejection("no Secret") }

func TestUnusableCAIsReportedForTheNode(t *testing.T) {
	rules := []*policy.Inspection{issuing("api.example")}
	r, err := Provide(t.Context(), withoutRoot{}, "node1", rules, Request{}, time.Now())
	if err != nil || r.CAProblem != "no Secret" || r.CAWarning != "no Secret" {
		t.Errorf("problem %q, warning %q, %v", r.CAProblem, r.CAWarning, err)
	}
}

func TestNewRootIsPublishedBeforeItSigns(t *testing.T) {
	next, err := corporateCA(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	old := newNode(t).objects.root
	since := time.Now()
	for after, signer := range map[time.Duration]*Root{time.Minute: old, handover: next} {
		got := next.Succeed(old, since, since.Add(after))
		if got.pair.Leaf != signer.pair.Leaf || got.Bundle() != next.Bundle()+old.Bundle() {
			t.Errorf("after %v, %s signs, with %d roots", after, got.pair.Leaf.Subject, len(got.roots))
		}
	}
}
