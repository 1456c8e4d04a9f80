package manifest

import (
	"encoding/json"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

// labelSelector is decoded separately, to distinguish an invalid selector from one
// that selects everything.
type labelSelector = json.RawMessage

func given(s labelSelector) bool { return len(s) > 0 && string(s) != "null" }

// selector leaves out the requirements that are invalid, so the result matches
// at least what was intended.
func (r *reader) selector(at string, text labelSelector) policy.Selector {
	s, _ := r.checkedSelector(at, text)
	return s
}

// checkedSelector is like selector, and returns unreadable if it left something out.
func (r *reader) checkedSelector(at string, text labelSelector) (s policy.Selector, d severity) {
	if !given(text) {
		return nil, intact
	}
	var written struct {
		MatchLabels      map[string]json.RawMessage `json:"matchLabels"`
		MatchExpressions []json.RawMessage          `json:"matchExpressions"`
	}
	d = r.decode(at, text, &written)
	for _, key := range slices.Sorted(maps.Keys(written.MatchLabels)) {
		var value string
		if r.decode(at+".matchLabels."+key, written.MatchLabels[key], &value) == intact {
			s = append(s, policy.Is(key, value))
		}
	}
	for i, text := range written.MatchExpressions {
		if q, ok := r.requirement(item(at+".matchExpressions", i), text); ok {
			s = append(s, q)
		}
	}
	if len(s) < len(written.MatchLabels)+len(written.MatchExpressions) {
		d = unreadable
	}
	return s, d
}

func (r *reader) requirement(at string, text json.RawMessage) (q policy.Requirement, ok bool) {
	var e struct {
		Key      string   `json:"key"`
		Operator string   `json:"operator"`
		Values   []string `json:"values"`
	}
	if r.decode(at, text, &e) == unreadable {
		return q, false
	}
	withValues, known := map[string]bool{"In": true, "NotIn": true, "Exists": false, "DoesNotExist": false}[e.Operator]
	if e.Key == "" || !known || withValues != (len(e.Values) > 0) {
		r.reject(at, "want a key, and In or NotIn with values, or Exists or DoesNotExist without")
		return q, false
	}
	return policy.Requirement{Key: e.Key, Values: e.Values, Not: strings.Contains(e.Operator, "Not")}, true
}

// matchNone is a selector that no pod matches.
func matchNone() policy.Selector { return policy.Selector{{Key: policy.ClusterLabel, Not: true}} }

// namespaces selects the pods of namespaces.
func (r *reader) namespaces(at string, text labelSelector) policy.Selector {
	s := r.selector(at, text)
	for i := range s {
		if s[i].Key != policy.ClusterLabel {
			s[i].Key = policy.NamespaceLabels + s[i].Key
		}
	}
	return s
}

// inOwnNamespace narrows a selector to the policy's namespace, if it has one.
func (r *reader) inOwnNamespace(s policy.Selector) policy.Selector {
	if r.namespace == "" {
		return s
	}
	return s.And(policy.Is(identity.NamespaceLabel, r.namespace))
}

func (r *reader) prefix(at, text string) netip.Prefix {
	p, err := netip.ParsePrefix(text)
	if a, e := netip.ParseAddr(text); e == nil {
		p = netip.PrefixFrom(a, a.BitLen())
		err = nil
	}
	if err != nil || p.Addr().Is4In6() {
		r.reject(at, "%.80q is not a CIDR like 192.0.2.0/24 or 2001:db8::/32", text)
		return netip.Prefix{}
	}
	return p.Masked()
}

func (r *reader) prefixes(at string, texts []string) (all []netip.Prefix) {
	for i, text := range texts {
		if p := r.prefix(item(at, i), text); p.IsValid() {
			all = append(all, p)
		}
	}
	return all
}

func (r *reader) pattern(at, text string) policy.Pattern {
	p, err := policy.ParsePattern(text)
	if err != nil {
		r.reject(at, "%v", err)
	}
	return p
}

// numberOrName is a number, also in quotes, or a name.
type numberOrName string

func (n *numberOrName) UnmarshalJSON(text []byte) error {
	if string(text) != "null" {
		*n = numberOrName(strings.Trim(string(text), `"`))
	}
	return nil
}

// portField is a port as NetworkPolicy and Cilium write it.
type portField struct {
	Protocol string       `json:"protocol"`
	Port     numberOrName `json:"port"`
	EndPort  int          `json:"endPort"`
}

// portProtocols are the protocols that have ports.
var portProtocols = []string{"TCP", "UDP", "SCTP"}

func (r *reader) port(at string, f portField) policy.Port {
	p := policy.Port{Protocol: policy.Protocols[f.Protocol]}
	if p.Protocol != policy.TCP && p.Protocol != policy.UDP && p.Protocol != policy.SCTP {
		r.reject(at+".protocol", "%.80q must be TCP, UDP or SCTP", f.Protocol)
	}
	first, err := strconv.Atoi(string(f.Port))
	switch {
	case err != nil && f.EndPort != 0:
		r.reject(at+".endPort", "it requires a numeric port")
	case f.Port == "":
		p.Last = math.MaxUint16
	case err != nil:
		p.Name = strings.ToLower(string(f.Port))
		if len(p.Name) > 15 || strings.Trim(p.Name, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" || strings.Trim(p.Name, "0123456789-") == "" {
			r.reject(at+".port", "%.80q is neither a number nor a port name; use endPort for a range", f.Port)
		}
	case first < 1 || first > math.MaxUint16:
		r.reject(at+".port", "%d is not between 1 and 65535", first)
	case f.EndPort != 0 && (f.EndPort < first || f.EndPort > math.MaxUint16):
		r.reject(at+".endPort", "%d is not between %d and 65535", f.EndPort, first)
	default:
		p.First = uint16(first)
		p.Last = uint16(max(first, f.EndPort))
	}
	return p
}

// one requires exactly one of the fields to be set.
func (r *reader) one(at, fields string, set ...bool) {
	if count(set...) != 1 {
		r.reject(at, "want exactly one of %s", fields)
	}
}

func count(set ...bool) (n int) {
	for _, is := range set {
		if is {
			n++
		}
	}
	return n
}
