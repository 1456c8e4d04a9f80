package gateway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity/pki"
	"causeway/lb/routing"
)

const (
	// caKey is the entry of a ConfigMap or Secret that holds CA certificates.
	caKey = "ca.crt"
	// maxKeyPair leaves room for JSON's escapes within [routing.MaxRow].
	maxKeyPair = routing.MaxRow / 8
)

// certificateUses has a value for each Secret that a row refers to.
var certificateUses = newTopic[struct{}]("certificate uses")

// keyPairSummary is what users of a Secret depend on. Renewal does not change it.
type keyPairSummary struct {
	names   []string
	invalid string
}

var keyPairs = newView(func(s *corev1.Secret) keyPairSummary {
	chain := secretValue(s, corev1.TLSCertKey)
	key := secretValue(s, corev1.TLSPrivateKeyKey)
	switch {
	case len(chain) == 0 || len(key) == 0:
		return keyPairSummary{invalid: "needs both tls.crt and tls.key"}
	case len(chain)+len(key) > maxKeyPair:
		return keyPairSummary{invalid: fmt.Sprintf("has a key pair of more than %d bytes", maxKeyPair)}
	}
	// The parser's errors can quote their input, so they are not passed on.
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil || pair.Leaf == nil {
		return keyPairSummary{invalid: "does not hold a PEM certificate in tls.crt and its unencrypted private key in tls.key"}
	}
	var names []string
	for _, name := range pair.Leaf.DNSNames {
		names = append(names, strings.ToLower(name))
	}
	slices.Sort(names)
	return keyPairSummary{names: names}
})

// keyPair checks a TLS Secret, and returns its ID and its certificate's DNS
// names. The error never contains key material.
func (r resolver) keyPair(namespace, name string) (routing.ID, []string, error) {
	id := routing.ID{Kind: routing.KindSecret, Namespace: namespace, Name: name}
	pair, exists := keyPairs.get(r.run, namespace, name)
	switch {
	case !exists:
		return id, nil, fmt.Errorf("%s does not exist", id)
	case pair.invalid != "":
		return id, nil, fmt.Errorf("%s %s", id, pair.invalid)
	}
	return id, pair.names, nil
}

func publishCertificate(r *run, id routing.ID) {
	if _, _, err := r.refs().keyPair(id.Namespace, id.Name); err != nil {
		return
	}
	s := get[*corev1.Secret](r, id.Namespace, id.Name)
	rows.publish(r, id, string(routing.Certificates), routing.Change{Certificate: &routing.Certificate{
		ID: id, Chain: string(secretValue(s, corev1.TLSCertKey)), Key: string(secretValue(s, corev1.TLSPrivateKeyKey)),
	}})
}

// secretValue also reads stringData, which only an API server merges into data.
func secretValue(s *corev1.Secret, key string) []byte {
	if text, ok := s.StringData[key]; ok {
		return []byte(text)
	}
	return s.Data[key]
}

type caBundle struct{ pem, invalid string }

var (
	secretCAs    = newView(func(s *corev1.Secret) caBundle { return parseCAs(secretValue(s, caKey)) })
	configMapCAs = newView(func(c *corev1.ConfigMap) caBundle {
		if text, ok := c.Data[caKey]; ok {
			return parseCAs([]byte(text))
		}
		return parseCAs(c.BinaryData[caKey])
	})
)

// parseCAs keeps only certificates, because the result goes into rows that
// anyone may see, and a bundle may have a private key in it by mistake.
func parseCAs(text []byte) caBundle {
	bundle, err := pki.OnlyCerts(text)
	if err != nil {
		return caBundle{invalid: "has a malformed certificate in " + caKey}
	}
	if bundle == nil {
		return caBundle{invalid: "has no PEM certificate in " + caKey}
	}
	return caBundle{pem: string(bundle)}
}

var errCAKind = errors.New("CA certificates must be in a ConfigMap or Secret")

// caCertificates returns the PEM certificates in a ConfigMap's or Secret's ca.crt.
func (r resolver) caCertificates(id routing.ID) (string, error) {
	var bundle caBundle
	var exists bool
	switch id.Kind {
	case "ConfigMap":
		bundle, exists = configMapCAs.get(r.run, id.Namespace, id.Name)
	case routing.KindSecret:
		bundle, exists = secretCAs.get(r.run, id.Namespace, id.Name)
	default:
		return "", errCAKind
	}
	switch {
	case !exists:
		return "", fmt.Errorf("%s does not exist", id)
	case bundle.invalid != "":
		return "", fmt.Errorf("%s %s", id, bundle.invalid)
	}
	return bundle.pem, nil
}
