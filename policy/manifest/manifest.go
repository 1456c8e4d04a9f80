// Package manifest reads policies as people write them: Kubernetes' NetworkPolicy and
// ClusterNetworkPolicy, and Cilium's two kinds. It does no I/O.
//
// The types are its own, and have the fields that are honoured and no others: so any
// other field is found, and refused by name.
package manifest

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	strictjson "sigs.k8s.io/json"

	"causeway/lb"
	"causeway/policy"
)

// Type is a kind of object that is read.
type Type struct {
	Kind, Group, Resource string
	Versions              []string // the preferred one first
	Namespaced            bool
}

// Types are all that people write.
var Types = []Type{
	{policy.KindNetworkPolicy, "networking.k8s.io", "networkpolicies", []string{"v1"}, true},
	{policy.KindClusterNetworkPolicy, "policy.networking.k8s.io", "clusternetworkpolicies", []string{"v1beta1", "v1alpha2"}, false},
	{policy.KindCilium, "cilium.io", "ciliumnetworkpolicies", []string{"v2"}, true},
	{policy.KindCiliumClusterwide, "cilium.io", "ciliumclusterwidenetworkpolicies", []string{"v2"}, false},
	{policy.KindCIDRGroup, "cilium.io", "ciliumcidrgroups", []string{"v2", "v2alpha1"}, false},
	{policy.KindNamespace, "", "namespaces", []string{"v1"}, false},
}

// object is what all kinds have.
type object struct {
	APIVersion string
	Kind       string
	Metadata   struct {
		Name, Namespace     string
		Labels, Annotations map[string]string
	}
}

// Read returns the document of an object in JSON. A group is returned with an error too,
// with those of its ranges that are right.
func Read(cluster string, text []byte) (d policy.Document, err error) {
	var o object
	var body map[string]json.RawMessage
	if err := errors.Join(json.Unmarshal(text, &o), json.Unmarshal(text, &body)); err != nil {
		return d, fmt.Errorf(`it is not a Kubernetes object (labels and annotations are texts, as "true"): %w`, err)
	}
	i := slices.IndexFunc(Types, func(t Type) bool {
		return t.Kind == o.Kind && slices.Contains(t.Versions, strings.TrimPrefix(o.APIVersion, t.Group+"/"))
	})
	if i < 0 {
		return d, fmt.Errorf("kind %.80q of apiVersion %.80q is no network policy, Namespace or CiliumCIDRGroup", o.Kind, o.APIVersion)
	}
	d.Ref = policy.Ref{Cluster: cluster, Kind: o.Kind, Name: o.Metadata.Name}
	if Types[i].Namespaced {
		d.Namespace = o.Metadata.Namespace
	}
	if !d.IsPolicy() {
		if d.Labels = o.Metadata.Labels; d.Kind == policy.KindCIDRGroup {
			d.Addresses, err = readGroup(body["spec"])
		}
		return d, err
	}
	for _, field := range []string{"apiVersion", "kind", "metadata", "status"} {
		delete(body, field)
	}
	d.Audit, d.Share = o.Metadata.Annotations[policy.AuditAnnotation], o.Metadata.Annotations[policy.ShareAnnotation]
	d.Body, err = json.Marshal(body)
	return d, err
}

func readGroup(spec json.RawMessage) ([]netip.Prefix, error) {
	var r reader
	var group struct {
		ExternalCIDRs []string `json:"externalCIDRs"`
	}
	r.decode("spec", spec, &group)
	ranges := r.prefixes("spec.externalCIDRs", group.ExternalCIDRs)
	return ranges, r.err()
}

// Parse returns a document's policy, and what of it is refused. That errs on the closed
// side: the policy isolates all the same, a refused rule that allows allows nothing, and
// any other denies everything.
func Parse(d *policy.Document) (*policy.Policy, error) {
	r := reader{namespace: d.Namespace}
	p := &policy.Policy{Ref: d.Ref, Tier: policy.Network, Audit: d.Audit == "true"}
	if d.Audit != "" && d.Audit != "true" && d.Audit != "false" {
		r.refuse("annotation "+policy.AuditAnnotation, `%.80q is neither "true" nor "false"`, d.Audit)
	}
	for name := range strings.SplitSeq(strings.ReplaceAll(d.Share, " ", ""), ",") {
		if d.Share != "" && name != "*" && lb.CheckName("cluster", name) != nil {
			r.refuse("annotation "+policy.ShareAnnotation, `%.80q is no cluster: want names with commas between them, or "*"`, name)
		}
	}
	switch d.Kind {
	case policy.KindNetworkPolicy:
		r.networkPolicy(p, d.Body)
	case policy.KindClusterNetworkPolicy:
		r.clusterPolicy(p, d.Body)
	case policy.KindCilium, policy.KindCiliumClusterwide:
		r.cilium(p, d.Body)
	default:
		r.refuse("kind", "%.80q is not known to this version", d.Kind)
	}
	return p, r.err()
}

// reader reads one object, and notes what it refuses.
type reader struct {
	namespace string
	refused   []string
}

func (r *reader) refuse(field, format string, args ...any) {
	r.refused = append(r.refused, field+": "+fmt.Sprintf(format, args...))
}

func (r *reader) err() error {
	const most = 5
	switch more := len(r.refused) - most; {
	case len(r.refused) == 0:
		return nil
	case more > 0:
		return fmt.Errorf("%s; and %d more", strings.Join(r.refused[:most], "; "), more)
	}
	return errors.New(strings.Join(r.refused, "; "))
}

// whyNot says of fields that the kinds have why they are refused.
var whyNot = map[string]string{
	"kafka":          "Kafka is not understood; allow its port",
	"l7proto":        "only HTTP, DNS and server names are understood",
	"l7":             "only HTTP, DNS and server names are understood",
	"terminatingTLS": "TLS is not ended; use serverNames",
	"originatingTLS": "TLS is not ended; use serverNames",
	"listener":       "there is no Envoy",
	"secret":         "agents read no Secrets; give the value",
	"mismatch":       "requests are allowed or denied, and never changed",
	"fromGroups":     "no cloud is asked; use a CiliumCIDRGroup",
	"toGroups":       "no cloud is asked; use a CiliumCIDRGroup",
	"fromRequires":   "put the requirement into each of fromEndpoints",
	"toRequires":     "put the requirement into each of toEndpoints",
}

// decode reads what it can, and refuses fields that into has not.
func (r *reader) decode(at string, text json.RawMessage, into any) {
	if len(text) == 0 {
		r.refuse(at, "it is missing")
		return
	}
	unknown, err := strictjson.UnmarshalStrict(text, into, strictjson.DisallowUnknownFields)
	if err != nil {
		r.refuse(at, "%v", err)
	}
	for _, err := range unknown {
		path := err.(strictjson.FieldError).FieldPath()
		why, known := whyNot[path[strings.LastIndexByte(path, '.')+1:]]
		if !known {
			why = "there is no such field"
		}
		r.refuse(strings.TrimPrefix(at+"."+path, "."), "%s", why)
	}
}

// rules reads a list of rules, each by itself. read is given one with its name and
// direction, in which it sets the action, and returns what it stands for.
func rules[T any](r *reader, at string, d policy.Direction, list []json.RawMessage, read func(*policy.Rule, *T) []policy.Rule) (all []policy.Rule) {
	for i, text := range list {
		before, rule := len(r.refused), policy.Rule{Name: item(at, i), Direction: d}
		var written T
		r.decode(rule.Name, text, &written)
		switch meant := read(&rule, &written); {
		case len(r.refused) == before:
			all = append(all, meant...)
		case rule.Action != policy.Allow:
			all = append(all, policy.Rule{Name: rule.Name, Direction: d, Action: policy.Deny, Peers: anybody})
		}
	}
	return all
}

var anybody = []policy.Peer{{Any: true}}

func item(list string, i int) string { return fmt.Sprintf("%s[%d]", list, i) }
