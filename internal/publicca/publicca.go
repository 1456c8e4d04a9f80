// Package publicca provides the CAs that verify servers for which no CA is
// configured: the host's, or Mozilla's if it has none, as in the container image.
//
// Importing x509roots/fallback would do the same, but would parse the bundle at
// the start of every process, including each call of the CNI plugin.
package publicca

import (
	"crypto/x509"
	"sync"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// Pool returns the CAs. The caller must not modify it.
func Pool() *x509.CertPool { return load() }

// Install makes the CAs the default of crypto/tls. Call it before using a library
// that creates its own tls.Config.
func Install() { load() }

var load = sync.OnceValue(func() *x509.CertPool {
	pool := x509.NewCertPool()
	if system, err := x509.SystemCertPool(); err == nil && !system.Equal(pool) {
		return system
	}
	for root := range bundle.Roots() {
		if c, err := x509.ParseCertificate(root.Certificate); err == nil {
			pool.AddCertWithConstraint(c, root.Constraint)
		}
	}
	x509.SetFallbackRoots(pool)
	return pool
})
