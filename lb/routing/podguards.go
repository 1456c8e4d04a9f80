package routing

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"

	"causeway/internal/l4"
)

// PodGuard closes the pods behind an authenticated Service port to the clients that have not passed
// a proxy's check. Each node enforces it for its own pods; see policy.Guard.
type PodGuard struct {
	ServicePort
	// Selector is the Service's. If it is empty, no pod can be guarded.
	Selector map[string]string `json:"selector,omitempty"`
	Protocol l4.Protocol       `json:"protocol"`
	// Target is the number of the pods' port, and TargetName its name. Either may be unset.
	Target     uint16 `json:"target,omitempty"`
	TargetName string `json:"targetName,omitempty"`
	// Direct holds the items of the RoutePolicies' directClients.
	Direct []json.RawMessage `json:"direct,omitempty"`
}

// Version identifies the guard's contents.
func (g *PodGuard) Version() string {
	text, _ := json.Marshal(g) // Direct is valid JSON.
	sum := sha256.Sum256(text)
	return base64.RawURLEncoding.EncodeToString(sum[:9])
}

// AuthenticatedPorts returns the restricted ports for which the row asks who the client is. A row
// that is closed in place of an access control counts, since that may be what it would ask.
func (r *Route) AuthenticatedPorts() []ServicePort {
	ports := r.RestrictedPorts()
	if len(ports) == 0 {
		return nil
	}

	for f := range r.AllFilters() {
		if f.Authenticates() || (f.Respond != nil && f.Respond.Closed != "") {
			return ports
		}
	}

	if slices.ContainsFunc(r.Rules, func(rule Rule) bool { return rule.Closed != nil && rule.Closed.Guards }) {
		return ports
	}
	return nil
}

// ReportsPrefix and a node's name are the etcd key of the node's report on its policies, which
// has the fields of [GuardReport] among others.
const ReportsPrefix = "causeway/private/v1/policy/nodes/"

// GuardReport says what a node does about the cluster's pod guards.
type GuardReport struct {
	// Guards has the version of each that the node has applied.
	Guards []string `json:"guards,omitempty"`
	// Unguarded says, by version, why clients can still reach a backend directly.
	Unguarded map[string]string `json:"unguarded,omitempty"`
}

// DecodeGuardReport parses an etcd entry under [ReportsPrefix]. An invalid one confirms nothing,
// and the report of a deleted one is nil.
func DecodeGuardReport(key string, value []byte, deleted bool) (node string, report *GuardReport) {
	node = strings.TrimPrefix(key, ReportsPrefix)
	if deleted {
		return node, nil
	}

	report = &GuardReport{}
	if json.Unmarshal(value, report) != nil {
		return node, &GuardReport{}
	}
	return node, report
}
