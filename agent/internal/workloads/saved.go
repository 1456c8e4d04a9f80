package workloads

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"causeway/identity/spiffe/svid"
	"causeway/internal/atomicfile"
)

// Saving is best effort: it matters only if the agent restarts during an outage.
// The functions that write need Server.mu, which orders their writes.

func (s *trustStore) saveBundles() {
	all := map[string]json.RawMessage{}
	for cluster, b := range s.bundles {
		all[cluster] = b.Encode()
	}
	save(s.cfg.Log, s.cfg.BundleFile, all)
}

func (s *certIssuer) saveCredential(p *pod) {
	save(s.cfg.Log, filepath.Join(s.cfg.KeyDir, p.key), p.credential)
}

func (r *podRegistry) dropCredential(p *pod) {
	if p.credential != nil {
		p.credential = nil
		warn(r.cfg.Log, os.Remove(filepath.Join(r.cfg.KeyDir, p.key)))
	}
}

func save(log *slog.Logger, file string, value any) {
	data, err := json.Marshal(value)
	if err == nil {
		err = errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), atomicfile.Write(file, data, 0o600))
	}
	warn(log, err)
}

func warn(log *slog.Logger, err error) {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot use the saved SVIDs or trust bundles; a restarted agent must fetch them again",
			"error", err)
	}
}

func load(file string, into any) error {
	data, err := os.ReadFile(file)
	if err == nil && json.Unmarshal(data, into) != nil {
		return errors.New(file + " is damaged") // The cause might quote a key.
	}
	return err
}

func (s *trustStore) restoreBundles() {
	var all map[string]json.RawMessage
	warn(s.cfg.Log, load(s.cfg.BundleFile, &all))
	peers := s.cfg.Peers()
	s.mu.Lock()
	defer s.mu.Unlock()
	for cluster, data := range all {
		b, err := svid.DecodeStoredBundle(data)
		foreign := strings.HasPrefix(cluster, foreignPrefix)
		warn(s.cfg.Log, err)
		if err == nil && (cluster == s.cfg.Cluster || peers[cluster] != nil || foreign) {
			s.bundles[cluster] = b
			s.restoreDomain(cluster, b)
		}
	}
	s.applyFederation(nil)
	if len(s.bundles) != len(all) {
		s.saveBundles()
	}
}

// restoreCredentials loads the valid SVIDs of existing pods, and deletes the rest.
func (s *certIssuer) restoreCredentials() {
	files, err := os.ReadDir(s.cfg.KeyDir)
	warn(s.cfg.Log, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range files {
		file := filepath.Join(s.cfg.KeyDir, f.Name())
		if p, c := s.callers.pods[f.Name()], s.loadCredential(file); p != nil && c != nil {
			p.credential = c
			s.startRenewing(p)
		} else {
			warn(s.cfg.Log, os.Remove(file))
		}
	}
}

func (s *certIssuer) loadCredential(file string) *credential {
	c := &credential{}
	err := load(file, c)
	if err == nil {
		c.certs, err = x509.ParseCertificates(c.Chain)
	}
	if err == nil {
		c.id, err = s.trust.bundles[s.cfg.Cluster].Verify(c.certs)
	}
	if err != nil {
		return nil
	}
	return c
}
