// Package federation exchanges trust bundles with SPIFFE trust domains outside the
// mesh, such as those of SPIRE and Istio.
//
// A [Federator] runs beside each [svid.Issuer]. It reads the administrator's
// [Declaration], polls the foreign bundle endpoints (fetch.go), and serves this
// cluster's (endpoint.go). The federators of a cluster share one [State], so that
// only one of them polls, and a restart loses no bundle. Agents get the result
// through the issuer.
package federation

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/identity/spiffe/svid"
	"causeway/internal/wait"
	"causeway/internal/yamlfile"
	"causeway/kvstore"
)

// Config configures a [Federator].
type Config struct {
	// Declaration returns the YAML of a [Declaration], and Source names it in
	// messages. If it is nil, this federator follows the others.
	Declaration func(context.Context) ([]byte, error)
	Source      string
	Store       Store
	// Listen is the address of the bundle endpoint. The zero value disables it.
	Listen netip.AddrPort
	// WebCertificate selects the profile https_web instead of https_spiffe.
	WebCertificate func(context.Context) (tls.Certificate, error)
}

// Files configures federation without Kubernetes. Every field may be empty.
type Files struct {
	Declaration string
	// Listen is IP:PORT. Cert and Key select the profile https_web.
	Listen, Cert, Key string
}

// Config validates f. The files are read later, and again when they change.
func (f Files) Config(etcd kvstore.Store) (cfg Config, err error) {
	cfg = Config{Source: f.Declaration, Store: EtcdStore{etcd}}
	if f.Declaration != "" {
		cfg.Declaration = func(context.Context) ([]byte, error) { return yamlfile.ReadFile(f.Declaration, yamlfile.Small.Bytes) }
	}
	if f.Listen != "" {
		cfg.Listen, err = netip.ParseAddrPort(f.Listen)
		if err != nil || cfg.Listen.Port() == 0 {
			return cfg, fmt.Errorf("the bundle endpoint %q is not IP:PORT", f.Listen)
		}
	}
	if f.Cert != "" || f.Key != "" {
		if f.Cert == "" || f.Key == "" || f.Listen == "" {
			return cfg, errors.New("an https_web bundle endpoint needs an address, a certificate and a key")
		}
		cfg.WebCertificate = func(context.Context) (tls.Certificate, error) { return tls.LoadX509KeyPair(f.Cert, f.Key) }
	}
	return cfg, nil
}

// Federator keeps an issuer's [svid.Federation] up to date.
type Federator struct {
	cfg    Config
	issuer *svid.Issuer
	own    svid.Config
	dial   func(ctx context.Context, network, address string) (net.Conn, error)

	// updating keeps an older state from replacing a newer one.
	updating sync.Mutex

	mu    sync.Mutex
	state *State // nil until it has been read
	cert  *tls.Certificate
	// problems are keyed by their source.
	problems map[string]string
}

// New returns a federator that is idle until Run is called.
func New(cfg Config, issuer *svid.Issuer) *Federator {
	return &Federator{cfg: cfg, issuer: issuer, own: issuer.Config(), dial: guardedDial, problems: map[string]string{}}
}

const storeTimeout = 10 * time.Second

// Run works until ctx ends. Failures are reported to agents, and retried.
func (f *Federator) Run(ctx context.Context) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	every := func(step func(context.Context)) {
		tasks.Go(func() {
			for ; ctx.Err() == nil; wait.Sleep(ctx, svid.PollInterval(f.own.TTL)) {
				step(ctx)
			}
		})
	}
	// These are separate, so that a slow endpoint delays nothing else.
	every(f.syncForeign)
	every(f.syncOwn)
	if f.cfg.Listen.IsValid() {
		every(f.renewCertificate)
		every(f.serve)
	}
	return nil
}

// update applies change to the stored state, and repeats that after a conflict.
func (f *Federator) update(ctx context.Context, change func(context.Context, *State) error) error {
	f.updating.Lock()
	defer f.updating.Unlock()
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for {
		data, version, err := f.cfg.Store.Load(ctx)
		if err != nil {
			return fmt.Errorf("read %s: %w", f.cfg.Store, err)
		}
		var s State
		if json.Unmarshal(data, &s) != nil {
			// It is lost or damaged, and the last known bundles are better than none.
			s = f.lastState()
		}
		before := s.Encode()
		if err := change(ctx, &s); err != nil {
			return err
		}
		if after := s.Encode(); !bytes.Equal(after, before) || !json.Valid(data) {
			err = f.cfg.Store.Save(ctx, s, version)
			if errors.Is(err, kvstore.ErrConflict) && ctx.Err() == nil {
				continue
			} else if err != nil {
				return fmt.Errorf("write %s: %w", f.cfg.Store, err)
			}
		}
		f.mu.Lock()
		f.state = &s
		f.mu.Unlock()
		return nil
	}
}

// lastState returns a copy that the caller may change.
func (f *Federator) lastState() (s State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state != nil {
		s = *f.state
		s.Foreign = slices.Clone(s.Foreign)
		s.Peers = maps.Clone(s.Peers)
	}
	return s
}

// syncOwn copies the bundle that peers get. All issuers agree on that one, so the
// sequence number changes once for each change.
func (f *Federator) syncOwn(ctx context.Context) {
	var unreadable error
	err := f.update(ctx, func(ctx context.Context, s *State) error {
		limited, cancel := context.WithTimeout(ctx, storeTimeout/2)
		defer cancel()
		var published kvstore.Entry
		published, unreadable = f.own.Etcd.Get(limited, svid.BundleKey(f.own.Cluster))
		if b, err := svid.DecodeBundle(f.own.TrustDomain, published.Value); err == nil {
			s.setOwn(b, f.own.Now())
		}
		return nil
	})
	if err == nil && f.cfg.Listen.IsValid() && !errors.Is(unreadable, kvstore.ErrNotFound) {
		err = unreadable
	}
	f.report("own", "this cluster's bundle cannot be updated for other trust domains", err)
}

type result struct {
	domain   Domain
	latest   []byte
	bundle   svid.Bundle
	interval time.Duration
	err      error
}

// syncForeign applies the declaration, and makes the polls that are due.
func (f *Federator) syncForeign(ctx context.Context) {
	var polls []result
	var invalid error
	err := f.update(ctx, func(ctx context.Context, s *State) error {
		polls = nil
		if f.cfg.Declaration == nil {
			return nil
		}
		// Reading it after the state keeps a slow federator from reverting a change.
		var text []byte
		text, invalid = f.cfg.Declaration(ctx)
		if invalid != nil {
			return nil
		}

		var d Declaration
		d, invalid = Parse(text, f.own.TrustDomain)
		if invalid != nil {
			s.dropUnnamed(string(text))
			return nil
		}
		s.declare(d)
		for i, domain := range d.TrustDomains {
			if e := &s.Foreign[i]; e.claim(f.own.Now().UTC()) {
				polls = append(polls, result{domain: domain, latest: e.Bundle})
			}
		}
		return nil
	})
	f.report("declaration", f.cfg.Source+" is not applied, and federated bundles are not refreshed", invalid)
	if err == nil && len(polls) > 0 {
		err = f.poll(ctx, polls)
	}
	f.report("foreign", "federated bundles are not refreshed", err)
}

func (f *Federator) poll(ctx context.Context, polls []result) error {
	var fetches sync.WaitGroup
	for i := range polls {
		r := &polls[i]
		fetches.Go(func() { r.bundle, r.interval, r.err = f.fetch(ctx, r.domain, r.latest) })
	}
	fetches.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return f.update(ctx, func(_ context.Context, s *State) error {
		for _, r := range polls {
			if e := s.find(r.domain.Name); e != nil && e.Declared == digest(r.domain) {
				e.record(r, f.own.Now().UTC())
			}
		}
		return nil
	})
}

// report sets or clears a source's problem, and gives the issuer the current state.
func (f *Federator) report(source, effect string, err error) {
	if errors.Is(err, context.Canceled) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.problems, source)
	} else {
		if f.problems[source] == "" {
			f.own.Log.Warn("SPIFFE federation is impaired; will retry", "effect", effect, "error", err)
		}
		f.problems[source] = fmt.Sprintf("%s: %.600s", effect, err.Error())
	}
	out := &svid.Federation{Unknown: f.state == nil}
	for _, problem := range f.problems {
		out.Problems = append(out.Problems, problem)
	}
	slices.Sort(out.Problems)
	if f.state != nil {
		out.PeerDomains = f.state.Peers
		for _, e := range f.state.Foreign {
			out.Foreign = append(out.Foreign, e.ForeignDomain)
		}
	}
	f.issuer.SetFederation(out)
}
