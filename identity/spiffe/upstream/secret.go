package upstream

import (
	"cmp"

	"causeway/identity/pki"
)

// SecretCA returns the chain, key and roots, in PEM form, of a CA in a Secret's
// items. It reads a kubernetes.io/tls Secret and, without tls.crt, the layout of
// Istio's cacerts. The caller validates the result.
func SecretCA(items map[string][]byte) (chain, key, roots string) {
	if len(items["tls.crt"]) > 0 || len(items["ca-cert.pem"]) == 0 {
		return string(items["tls.crt"]), string(items["tls.key"]), string(items["ca.crt"])
	}
	// cert-chain.pem may or may not repeat the signing certificate.
	seen := map[string]bool{}
	for _, name := range []string{"ca-cert.pem", "cert-chain.pem"} {
		for block := range pki.Blocks(items[name]) {
			if text := string(pki.EncodePEM(block.Type, block.Bytes)); !seen[text] {
				chain += text
				seen[text] = true
			}
		}
	}
	// The Secret of Istio's own self-signed CA may have no separate root.
	return chain, string(items["ca-key.pem"]), cmp.Or(string(items["root-cert.pem"]), string(items["ca-cert.pem"]))
}
