package lb

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/iprange"
)

// ControlSettings is a sorted JSON list of [ControlSetting]. A published list that would be
// too long is replaced by its digest, and then only an equal one is strict enough. It is a
// string to keep ports comparable. A digest starts with "sha256:".
type ControlSettings string

// maxControlSettings limits the published settings of a service, in bytes.
//
// Each of its ports gets an equal part.
const maxControlSettings = 16 << 10

// ControlSetting says how strict one access control is. Peers read it, so it must
// hold nothing that is derived from a secret.
//
// For a control in a route's rule, Requests covers the rule's matches and that route's more
// specific rules without the control. A peer needs the same, or the control on all of a route's
// requests. Other routes' rules are not compared.
type ControlSetting struct {
	// Kind is one of the port's [Controls].
	Kind Controls `json:"kind"`
	// Requests identifies the requests that it checks, or is "" for all.
	Requests string `json:"requests,omitempty"`
	// AnyOf lists the ways to pass it, such as one for each issuer of tokens.
	AnyOf []ControlBounds `json:"anyOf"`
}

// ControlBounds limits what passes an access control. A name that is absent from
// a map sets no limit.
type ControlBounds struct {
	// Max holds limits, of which a lower one is stricter.
	Max map[string]float64 `json:"max,omitempty"`
	// Values and CIDRs hold sets, of which a subset is stricter.
	Values map[string][]string       `json:"values,omitempty"`
	CIDRs  map[string][]netip.Prefix `json:"cidrs,omitempty"`
	// Deny has the clients that never pass.
	Deny []netip.Prefix `json:"deny,omitempty"`
}

// AllowedClients is the name in [ControlBounds.CIDRs] of the clients that may pass.
const AllowedClients = "allow"

// With returns the union of s and more.
func (s ControlSettings) With(more ...ControlSetting) ControlSettings {
	if len(more) == 0 {
		return s
	}

	own, _ := s.list() // This cluster's are never a digest.
	var items []string
	for _, setting := range slices.Concat(own, more) {
		items = append(items, string(encode(setting)))
	}

	slices.Sort(items)
	return ControlSettings("[" + strings.Join(slices.Compact(items), ",") + "]")
}

// list rejects unknown fields, because a later release may restrict with them.
func (s ControlSettings) list() (all []ControlSetting, ok bool) {
	decoder := json.NewDecoder(strings.NewReader(string(s)))
	decoder.DisallowUnknownFields()
	if decoder.Decode(&all) != nil {
		return nil, false
	}
	return all, true
}

func (s ControlSettings) digest() ControlSettings {
	return ControlSettings(fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(s))))
}

// within returns s, or its digest if s is longer than limit.
func (s ControlSettings) within(limit int) ControlSettings {
	if len(s) > limit {
		return s.digest()
	}
	return s
}

// check accepts any content, because no settings are as strict as invalid ones.
func (s ControlSettings) check() error {
	if len(s) > maxControlSettings {
		return fmt.Errorf("the settings of access controls have %d bytes, at most %d are allowed",
			len(s), maxControlSettings)
	}
	return nil
}

// unmetBy returns those of a port's kinds for which own is not as strict as s.
// Empty settings require nothing.
func (s ControlSettings) unmetBy(own ControlSettings, kinds Controls) (weaker Controls) {
	if s == "" || s == own || s == own.digest() {
		return ""
	}

	required, ok := s.list()
	if !ok {
		return kinds
	}

	enforced, _ := own.list()
	for _, r := range required {
		if slices.Contains(kinds.kinds(), string(r.Kind)) && !slices.ContainsFunc(enforced, r.metBy) {
			weaker = weaker.With(r.Kind)
		}
	}
	return weaker
}

// metBy reports whether own rejects every request that s does.
func (s ControlSetting) metBy(own ControlSetting) bool {
	if s.Kind.missingFrom(own.Kind) != "" || (own.Requests != "" && own.Requests != s.Requests) {
		return false
	}

	return every(own.AnyOf, func(way ControlBounds) bool {
		return slices.ContainsFunc(s.AnyOf, way.within)
	})
}

// within reports whether b is at least as strict as outer.
func (b ControlBounds) within(outer ControlBounds) bool {
	for name, limit := range outer.Max {
		if own, limited := b.Max[name]; !limited || own > limit {
			return false
		}
	}

	for name, values := range outer.Values {
		own, limited := b.Values[name]
		if !limited || !every(own, func(value string) bool { return slices.Contains(values, value) }) {
			return false
		}
	}

	for name, cidrs := range outer.CIDRs {
		own, limited := b.CIDRs[name]
		if !limited || !every(own, func(cidr netip.Prefix) bool { return iprange.AnyContains(cidrs, cidr) }) {
			return false
		}
	}

	return every(outer.Deny, b.denies)
}

// denies reports whether no client in a CIDR passes.
func (b ControlBounds) denies(cidr netip.Prefix) bool {
	allowed, limited := b.CIDRs[AllowedClients]
	return iprange.AnyContains(b.Deny, cidr) || (limited && !slices.ContainsFunc(allowed, cidr.Overlaps))
}

func every[T any](list []T, holds func(T) bool) bool {
	return !slices.ContainsFunc(list, func(item T) bool { return !holds(item) })
}
