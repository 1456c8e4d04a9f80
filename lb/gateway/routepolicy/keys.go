package routepolicy

import "strings"

// The entries of Secrets and ConfigMaps that policies read. Their names are fixed,
// so that the controller need not keep every ConfigMap of the cluster in memory.
const (
	// KeyHtpasswd is Envoy Gateway's name, and KeyAuth is ingress-nginx's.
	KeyHtpasswd = ".htpasswd"
	KeyAuth     = "auth"
	KeyJWKS     = "jwks"
	KeyCRL      = "ca.crl"
	// KeyPage is the default key of a page.
	KeyPage = "response.body"
)

// IsPageKey reports whether a ConfigMap's entry may hold a page.
func IsPageKey(key string) bool {
	return strings.HasSuffix(key, ".html") || strings.HasSuffix(key, ".body")
}
