package nodeapi

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"net/netip"
	"time"

	"causeway/identity/pki"
)

// Directory stores one entry per replica, keyed by the replica's pin. Only the
// controller may be able to write it.
type Directory interface {
	Replicas(ctx context.Context) (map[string]string, error)
	// PatchReplicas sets the given entries, and deletes those that are nil.
	PatchReplicas(ctx context.Context, entries map[string]*string) error
}

// replica is the value of a directory entry.
type replica struct {
	Address netip.AddrPort `json:"address"`
	Renewed time.Time      `json:"renewed"`
}

const (
	// checkEvery is how soon a replica restores a lost entry.
	checkEvery = 10 * time.Second
	renewEvery = time.Minute
	// abandonedAfter is when other replicas delete the entry of a crashed one.
	abandonedAfter   = 5 * time.Minute
	directoryTimeout = 5 * time.Second
)

// pinOf identifies a certificate's public key.
func pinOf(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// newCertificate returns a self-signed certificate. Clients check only its key.
func newCertificate() (tls.Certificate, error) {
	template := &x509.Certificate{DNSNames: []string{Audience}, NotBefore: time.Now(), NotAfter: time.Now().AddDate(10, 0, 0)}
	pair, err := pki.SelfSigned(template)
	if err != nil {
		return tls.Certificate{}, err
	}
	return pair.TLS()
}

// announce keeps this replica in the directory until ctx ends.
func (s *Server) announce(ctx context.Context, address netip.AddrPort) {
	for ctx.Err() == nil {
		pause := checkEvery
		err := s.renew(ctx, address)
		if previous := s.unlisted.Swap(&err); err != nil && ctx.Err() == nil {
			pause = time.Second
			if *previous == nil || (*previous).Error() != err.Error() {
				s.cfg.Log.Warn("cannot publish the node API's address; will retry", "error", err)
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), directoryTimeout)
	defer cancel()
	_ = s.cfg.Directory.PatchReplicas(ctx, map[string]*string{s.pin: nil}) // Otherwise another replica deletes it.
}

func (s *Server) renew(ctx context.Context, address netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, directoryTimeout)
	defer cancel()
	entries, err := s.cfg.Directory.Replicas(ctx)
	if err != nil {
		return err
	}
	patch := directoryPatch(entries, s.pin, replica{address, time.Now().UTC()})
	if len(patch) == 0 {
		return nil
	}
	return s.cfg.Directory.PatchReplicas(ctx, patch)
}

// directoryPatch renews the entry of self if it is due, and deletes abandoned ones.
func directoryPatch(entries map[string]string, pin string, self replica) map[string]*string {
	patch := map[string]*string{}
	for key, value := range entries {
		if self.Renewed.Sub(parseReplica(value).Renewed) > abandonedAfter {
			patch[key] = nil
		}
	}
	if self.Renewed.Sub(parseReplica(entries[pin]).Renewed) > renewEvery {
		value, _ := json.Marshal(self) // It has only an address and a time.
		patch[pin] = new(string(value))
	}
	return patch
}

// parseReplica returns the zero replica for an invalid entry.
func parseReplica(value string) (r replica) {
	if json.Unmarshal([]byte(value), &r) != nil {
		return replica{}
	}
	return r
}
