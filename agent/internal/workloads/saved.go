package workloads

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"causeway/internal/atomicfile"
	"causeway/internal/trust/svid"
)

// Saving is best effort: it matters only if the agent restarts during an outage.
// The functions that write need Server.mu, which orders their writes.

func (s *Server) saveBundles() {
	all := map[string]json.RawMessage{}
	for cluster, b := range s.bundles {
		all[cluster] = b.Encode()
	}
	s.save(s.cfg.BundleFile, all)
}

func (s *Server) saveCredential(p *pod) { s.save(filepath.Join(s.cfg.KeyDir, p.key), p.credential) }

func (s *Server) dropCredential(p *pod) {
	if p.credential != nil {
		p.credential = nil
		s.warn(os.Remove(filepath.Join(s.cfg.KeyDir, p.key)))
	}
}

func (s *Server) save(file string, value any) {
	data, err := json.Marshal(value)
	if err == nil {
		err = errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), atomicfile.Write(file, data, 0o600))
	}
	s.warn(err)
}

func (s *Server) warn(err error) {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.cfg.Log.Warn("cannot use the saved SVIDs or trust bundles; a restarted agent must fetch them again",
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

func (s *Server) restoreBundles() {
	var all map[string]json.RawMessage
	s.warn(load(s.cfg.BundleFile, &all))
	peers := s.cfg.Peers()
	s.mu.Lock()
	defer s.mu.Unlock()
	for cluster, data := range all {
		b, err := svid.DecodeStoredBundle(data)
		foreign := strings.HasPrefix(cluster, foreignPrefix)
		if s.warn(err); err == nil && (cluster == s.cfg.Cluster || peers[cluster] != nil || foreign) {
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
func (s *Server) restoreCredentials() {
	files, err := os.ReadDir(s.cfg.KeyDir)
	s.warn(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range files {
		file := filepath.Join(s.cfg.KeyDir, f.Name())
		if p, c := s.pods[f.Name()], s.loadCredential(file); p != nil && c != nil {
			p.credential = c
			s.startRenewing(p)
		} else {
			s.warn(os.Remove(file))
		}
	}
}

func (s *Server) loadCredential(file string) *credential {
	c := &credential{}
	err := load(file, c)
	if err == nil {
		c.certs, err = x509.ParseCertificates(c.Chain)
	}
	if err == nil {
		c.id, err = s.bundles[s.cfg.Cluster].Verify(c.certs)
	}
	if err != nil {
		return nil
	}
	return c
}
