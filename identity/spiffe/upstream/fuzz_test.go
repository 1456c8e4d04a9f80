package upstream

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
)

func FuzzSpec(f *testing.F) {
	f.Add("cert-manager:Issuer.example.com/ca?lifetime=2h&constrain=true")
	f.Add("vault://vault.test:8200/a/pki?auth=approle&secret=s&auth-mount=a/b&namespace=n/&issuer=i")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse(text)
		if err != nil {
			return
		}
		v := s.vault
		if path := strings.Join([]string{"", s.Name, v.mount, v.authMount, v.issuer, v.namespace, ""}, "/"); strings.Contains(path, "/../") ||
			strings.ContainsAny(path, "?#%\r\n") {
			t.Errorf("%q would put %q into a URL", text, path)
		}
	})
}

// FuzzResponse checks that a CA's response is accepted only with the signed content.
func FuzzResponse(f *testing.F) {
	key := must(newKey())
	rootKey := must(newKey())
	template := caTemplate(defaultLifetime, nil)
	root := must(issue(template, template, rootKey, rootKey))
	template.Subject.CommonName = "intermediate"
	f.Add(must(issue(template, root, key, rootKey)).Raw, root.Raw, must(x509.MarshalECPrivateKey(key)))
	f.Fuzz(func(t *testing.T, own, root, keyDER []byte) {
		key, err := x509.ParseECPrivateKey(keyDER)
		if err != nil {
			return
		}
		r := Response{Chain: string(pki.EncodePEM("CERTIFICATE", own)) + string(pki.EncodePEM("CERTIFICATE", root))}
		in, err := verify(r, "", workloadProfile, key, time.Now())
		if err != nil {
			return
		}
		pair, err := tls.X509KeyPair([]byte(in.Chain), []byte(in.Key))
		if err != nil || pair.Leaf.CheckSignatureFrom(must(pki.ParseCerts([]byte(in.Roots)))[0]) != nil {
			t.Errorf("accepted %s: %v", in.Chain, err)
		}
	})
}
