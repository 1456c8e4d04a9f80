package federation

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"time"

	"causeway/identity/spiffe/svid"
	"causeway/kvstore"
)

// State is what a cluster's federators share.
type State struct {
	// Own is this cluster's bundle with its sequence number, from [svid.Bundle.Encode].
	Own     json.RawMessage   `json:"own,omitempty"`
	Peers   map[string]string `json:"peers,omitempty"`
	Foreign []entry           `json:"foreign,omitempty"`
}

type entry struct {
	svid.ForeignDomain
	// Declared is a digest of the declaration, and Initial of only its bundle.
	Declared string `json:"declared"`
	Initial  string `json:"initial"`
	// Due is the time of the next poll, and Interval follows the last refresh hint.
	Due      time.Time     `json:"due,omitzero"`
	Interval time.Duration `json:"interval,omitempty"`
}

// Store holds the state. It has no secrets, but whoever writes it decides whom
// pods trust.
type Store interface {
	// Load returns no data if there is no state yet.
	Load(ctx context.Context) (data []byte, version string, err error)
	// Save fails with [kvstore.ErrConflict] unless the state is still at version.
	Save(ctx context.Context, s State, version string) error
	String() string
}

// Encode returns the state as it is stored.
func (s State) Encode() []byte {
	data, _ := json.Marshal(s) // Its bundles were encoded as JSON too.
	return data
}

func digest(value any) string {
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%q", value)))
}

// declare makes the state match a valid declaration. A polled bundle stays until
// the declaration has a different one.
func (s *State) declare(d Declaration) {
	var next []entry
	for _, domain := range d.TrustDomains {
		var e entry
		if old := s.find(domain.Name); old != nil {
			e = *old
		}
		if e.Declared != digest(domain) {
			if domain.URL == "" || (domain.Bundle != "" && e.Initial != digest(domain.Bundle)) {
				bundle, _ := svid.ParseDocument(domain.Name, []byte(domain.Bundle)) // Parse has checked it.
				e.Bundle = bundle.Encode()
				e.Refreshed = time.Time{}
			}
			e.Name = domain.Name
			e.URL = domain.URL
			e.Error = ""
			e.Due = time.Time{}
			e.Declared, e.Initial = digest(domain), digest(domain.Bundle)
		}
		next = append(next, e)
	}
	s.Peers = d.Peers
	s.Foreign = next
}

var (
	yamlComment = regexp.MustCompile(`(?m)(^|\s)#.*$`)
	domainWord  = regexp.MustCompile(`[\w.-]+`)
)

// dropUnnamed ends the trust in the domains that an invalid declaration no longer names, so that
// a mistake elsewhere in an edit does not undo a removal. It assumes nothing about the structure.
func (s *State) dropUnnamed(text string) {
	words := domainWord.FindAllString(yamlComment.ReplaceAllString(text, ""), -1)
	s.Foreign = slices.DeleteFunc(s.Foreign, func(e entry) bool { return !slices.Contains(words, e.Name) })
	maps.DeleteFunc(s.Peers, func(_, domain string) bool { return !slices.Contains(words, domain) })
}

func (s *State) find(name string) *entry {
	if i := slices.IndexFunc(s.Foreign, func(e entry) bool { return e.Name == name }); i >= 0 {
		return &s.Foreign[i]
	}
	return nil
}

// setOwn gives a changed bundle the next sequence number. Using the time keeps
// the numbers growing if the state is lost.
func (s *State) setOwn(b svid.Bundle, now time.Time) {
	old, _ := svid.DecodeStoredBundle(s.Own) // It is missing at first.
	if !old.Equal(b) {
		b.Sequence = max(old.Sequence+1, uint64(max(now.Unix(), 0)))
		s.Own = b.Encode()
	}
}

// claim reports whether a poll is due, and if so postpones the next one. The
// federator that saves the claim polls.
func (e *entry) claim(now time.Time) bool {
	// A time too far ahead was written by a wrong clock.
	if e.URL == "" || (now.Before(e.Due) && e.Due.Sub(now) <= 2*maxRefresh) {
		return false
	}
	e.Due = now.Add(maxRetry)
	return true
}

// record stores the result of a poll. A failure keeps the last bundle.
func (e *entry) record(r result, now time.Time) {
	if r.err != nil {
		e.Error = fmt.Sprintf("%.400s", r.err.Error())
		e.Due = now.Add(min(cmp.Or(e.Interval, minRefresh), maxRetry))
		e.Interval = min(2*cmp.Or(e.Interval, minRefresh), maxRetry)
		return
	}
	e.Bundle = r.bundle.Encode()
	e.Error = ""
	e.Refreshed = now
	e.Interval, e.Due = r.interval, now.Add(r.interval)
}

// stateKey is private, so peers cannot read it.
const stateKey = kvstore.PrivatePrefix + "workload-federation"

// EtcdStore keeps the state of a cluster without Kubernetes.
type EtcdStore struct{ Etcd kvstore.Store }

func (EtcdStore) String() string { return "etcd key " + stateKey }

// Load implements [Store].
func (e EtcdStore) Load(ctx context.Context) ([]byte, string, error) {
	entry, err := e.Etcd.Get(ctx, stateKey)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, "0", nil
	}
	return entry.Value, strconv.FormatInt(entry.Revision, 10), err
}

// Save implements [Store].
func (e EtcdStore) Save(ctx context.Context, s State, version string) error {
	revision, err := strconv.ParseInt(version, 10, 64)
	if err != nil {
		return err
	}
	return e.Etcd.Txn(ctx, []kvstore.Condition{{Key: stateKey, Revision: revision}},
		[]kvstore.Op{{Kind: kvstore.OpPut, Key: stateKey, Value: s.Encode()}})
}
