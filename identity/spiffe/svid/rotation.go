package svid

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

// scheduledDelay is how long a routinely generated root is published before it
// signs. It lets a peer that was down for days catch up.
const scheduledDelay = 7 * 24 * time.Hour

// maxSkew is how far in the future a stored time may be. A later one was written
// while a clock was ahead.
const maxSkew = time.Hour

// state is the stored state of a workload CA. A CA is first Next, then Active,
// and last Retired. The bundle has the roots of all three, so that a root is
// trusted before its first SVID is issued and until its last one expires.
//
// An external CA is copied here too: it must keep signing for a while after its
// Secret has been given a new root.
type state struct {
	Active  *slot     `json:"active,omitempty"`
	Next    *slot     `json:"next,omitempty"`
	Retired []retired `json:"retired,omitempty"`
	// Request is the last rotation request that was acted on.
	Request string `json:"request,omitempty"`
}

type slot struct {
	KeyPair
	External bool `json:"external,omitempty"`
	// Next becomes Active at Published plus Delay.
	Published time.Time     `json:"published,omitzero"`
	Delay     time.Duration `json:"delay,omitempty"`
	// TTL is the longest SVID lifetime that it may have issued.
	TTL time.Duration `json:"ttl,omitempty"`

	ca *ca
}

type retired struct {
	Roots string    `json:"ca.crt"`
	Until time.Time `json:"until"`

	roots []*x509.Certificate
}

// errStateTime rejects the only state that decodes but does not encode: one with a
// UTC offset of 24 hours or more. Saving it would erase the keys.
var errStateTime = errors.New("its state has a time that is out of range")

// decodeState returns the empty state for no data. Errors do not quote the data.
func decodeState(data []byte) (s state, err error) {
	if len(data) > 0 && json.Unmarshal(data, &s) != nil {
		return s, errors.New("its state is not valid JSON")
	}
	if s.encode() == nil {
		return s, errStateTime
	}
	for _, one := range []*slot{s.Active, s.Next} {
		if one == nil {
			continue
		}
		if one.ca, err = one.parse(); err != nil {
			return s, err
		}
	}
	for i := range s.Retired {
		if s.Retired[i].roots, err = parseCAs(s.Retired[i].Roots); err != nil {
			return s, err
		}
	}
	return s, nil
}

func (s *state) encode() []byte {
	data, _ := json.Marshal(s) // See errStateTime.
	return data
}

// roots returns the bundle's roots in a stable order.
func (s *state) roots() (all []*x509.Certificate) {
	for _, one := range []*slot{s.Active, s.Next} {
		if one != nil {
			all = append(all, one.ca.roots...)
		}
	}
	for _, r := range s.Retired {
		all = append(all, r.roots...)
	}
	slices.SortFunc(all, func(a, b *x509.Certificate) int { return slices.Compare(a.Raw, b.Raw) })
	return slices.CompactFunc(all, (*x509.Certificate).Equal)
}

// wanted is the input of a rotation step.
type wanted struct {
	domain spiffeid.TrustDomain
	ttl    time.Duration
	// external is nil if the CA is generated.
	external *slot
	// pending keeps the CAs as they are, because an upstream has yet to supply the
	// external one. There must be an active CA.
	pending bool
	// request starts a rotation when it changes.
	request string
	now     time.Time
}

// advance takes the steps that are due.
func (s *state) advance(w wanted) error {
	s.Retired = slices.DeleteFunc(s.Retired, func(r retired) bool { return w.now.After(r.Until) })
	if s.Next.postdated(w.now) {
		s.Next = nil
	} else if s.Next != nil && s.Next.Published.Sub(w.now) > maxSkew {
		s.Next.Published = w.now
	}
	if err := s.prepare(w); err != nil {
		return fmt.Errorf("generate a CA: %w", err)
	}
	if s.Next != nil && s.maySwitch(w) {
		if old := s.Active; old != nil && !s.Next.includes(old) {
			// The extra half covers issuers that have yet to see this step.
			s.Retired = append(s.Retired, retired{Roots: old.Roots, roots: old.ca.roots, Until: w.now.Add(old.TTL * 3 / 2)})
		} else if old != nil {
			s.Next.TTL = old.TTL // Its SVIDs now depend on Next's roots.
		}
		s.Active = s.Next
		s.Next = nil
	}
	s.Active.TTL = max(s.Active.TTL, w.ttl)
	return nil
}

// prepare sets Next to the CA that should replace Active, if any.
func (s *state) prepare(w wanted) error {
	requested := w.request != "" && w.request != s.Request
	s.Request = w.request
	if w.pending {
		return nil
	}
	if w.external != nil {
		switch {
		case s.Active != nil && s.Active.KeyPair == w.external.KeyPair:
			s.Next = nil
		case s.Next == nil || s.Next.KeyPair != w.external.KeyPair:
			next := &slot{KeyPair: w.external.KeyPair, ca: w.external.ca, External: true, Delay: w.ttl / 2}
			// Otherwise frequent renewals could keep a new root from ever signing.
			if s.Next != nil && s.Next.includes(next) {
				next.Published = s.Next.Published
			}
			s.Next = next
		}
		return nil
	}
	if s.Next != nil && s.Next.External {
		s.Next = nil
	}
	urgent := requested || s.Active == nil || s.Active.External || s.Active.postdated(w.now)
	if s.Next == nil && (urgent || s.Active.ca.expires.Sub(w.now) < caValidity/3) {
		pair, err := generateCA(w.domain, w.now)
		if err != nil {
			return err
		}
		s.Next = &slot{KeyPair: pair, Delay: scheduledDelay}
		if s.Next.ca, err = pair.parse(); err != nil {
			return err
		}
	}
	if urgent {
		s.Next.Delay = w.ttl / 2
	}
	return nil
}

func (s *state) maySwitch(w wanted) bool {
	switch {
	case s.Active == nil:
		return true
	case s.Active.ca.expires.Sub(w.now) < PollInterval(w.ttl)*2, s.Active.postdated(w.now):
		return true // Waiting longer would be an outage too.
	case w.now.Before(s.Next.ca.starts.Add(backdate)):
		return false // Unless it is backdated, nodes with a slow clock would reject it.
	case s.Active.includes(s.Next):
		return true
	}
	return !s.Next.Published.IsZero() && !w.now.Before(s.Next.Published.Add(s.Next.Delay))
}

// postdated reports whether a generated CA is far from being valid. s may be nil.
func (s *slot) postdated(now time.Time) bool {
	return s != nil && !s.External && s.ca.starts.Sub(now) > maxSkew
}

// includes reports whether s has all of other's roots.
func (s *slot) includes(other *slot) bool {
	return !slices.ContainsFunc(other.ca.roots, func(root *x509.Certificate) bool { return !containsCert(s.ca.roots, root) })
}
