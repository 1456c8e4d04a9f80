// Package manifest parses NetworkPolicy, ClusterNetworkPolicy and Cilium's policy
// kinds. It does no I/O.
//
// It decodes into its own types, so that every unknown or unsupported field is
// rejected by name. An invalid policy fails closed: see [Parse].
package manifest

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/annotations"
	"causeway/internal/kinds"
	"causeway/internal/phrase"
	"causeway/internal/validate"
	"causeway/policy"
)

// Type describes a supported Kubernetes resource.
type Type struct {
	Kind, Group, Resource string
	Versions              []string // the preferred one first
	Namespaced            bool
}

// Types lists the supported kinds.
var Types = func() (types []Type) {
	for _, k := range append(kinds.For(kinds.Policy), kinds.Named(policy.KindNamespace)) {
		types = append(types, Type{k.Name, k.Group, k.Resource, k.Versions, !k.ClusterScoped})
	}
	return types
}()

// object holds the fields common to all kinds.
type object struct {
	APIVersion string
	Kind       string
	Metadata   struct {
		Name, Namespace     string
		Labels, Annotations map[string]string
	}
}

// Read converts a Kubernetes object in JSON to a document. An invalid
// CiliumCIDRGroup is returned along with the error, with its valid CIDRs.
func Read(cluster string, text []byte) (d policy.Document, err error) {
	var o object
	var body map[string]json.RawMessage
	if err := errors.Join(json.Unmarshal(text, &o), json.Unmarshal(text, &body)); err != nil {
		return d, fmt.Errorf(`it is not a Kubernetes object (label and annotation values must be strings, such as "true"): %w`, err)
	}
	i := slices.IndexFunc(Types, func(t Type) bool {
		return t.Kind == o.Kind && slices.Contains(t.Versions, strings.TrimPrefix(o.APIVersion, t.Group+"/"))
	})
	if i < 0 {
		return d, unknownKind(o)
	}
	d.Ref = policy.Ref{Cluster: cluster, Kind: o.Kind, Name: o.Metadata.Name}
	if Types[i].Namespaced {
		d.Namespace = o.Metadata.Namespace
	}
	if !d.IsPolicy() {
		d.Local = d.Kind == policy.KindNamespace && policy.IsLocalNamespace(o.Metadata.Annotations, o.Metadata.Labels)
		d.Labels = o.Metadata.Labels
		if d.Kind == policy.KindCIDRGroup {
			d.Addresses, err = readGroup(body["spec"])
			d.Incomplete = err != nil
		}
		return d, err
	}
	for _, field := range []string{"apiVersion", "kind", "metadata", "status"} {
		delete(body, field)
	}
	d.Audit = o.Metadata.Annotations[policy.AuditAnnotation]
	d.Share = o.Metadata.Annotations[policy.ShareAnnotation]
	d.Inspect = o.Metadata.Annotations[policy.InspectAnnotation]
	d.Gateways = o.Metadata.Annotations[policy.GatewaysAnnotation]
	d.MistypedShare, _ = annotations.FindTypo(o.Metadata.Annotations, policy.ShareAnnotation)
	d.Body, err = json.Marshal(body)
	return d, err
}

func unknownKind(o object) error {
	what := fmt.Sprintf("kind %.80q of apiVersion %.80q", o.Kind, o.APIVersion)
	if strings.Contains(o.APIVersion, "projectcalico.org/") {
		return fmt.Errorf("%s: Calico's kinds are not supported; rewrite it as a NetworkPolicy of networking.k8s.io/v1 or a CiliumNetworkPolicy", what)
	}
	var kinds []string
	for _, t := range Types {
		if t.Kind == o.Kind {
			return fmt.Errorf("%s is not supported: want apiVersion %s", what, strings.TrimPrefix(t.Group+"/"+t.Versions[0], "/"))
		}
		kinds = append(kinds, t.Kind)
	}
	return fmt.Errorf("%s is not supported: want one of %s", what, strings.Join(kinds, ", "))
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

// Parse returns a document's policy, and an error that names its rejected fields.
// The policy is to be enforced even then, and fails closed: it still isolates, an
// invalid allow rule allows nothing, and an invalid rule that restricts others
// denies everything. A spec for pods with an error outside of its rules allows
// nothing, and applies to every pod that it may have been meant for.
func Parse(d *policy.Document) (*policy.Policy, error) { return ParseIn(d.Cluster, d) }

// ParseIn is [Parse] for the cluster that enforces the policy. If that is not
// the document's own, rules that need keys are rejected.
func ParseIn(cluster string, d *policy.Document) (*policy.Policy, error) {
	r := &reader{namespace: d.Namespace}
	cilium := ciliumReader{reader: r, shared: cluster != d.Cluster}
	cilium.readInspectAnnotation(d) // for every kind, to warn where it has no effect
	p := &policy.Policy{Ref: d.Ref, Tier: policy.Network, Audit: d.Audit == "true"}
	if d.Audit != "" && d.Audit != "true" && d.Audit != "false" {
		r.reject("annotation "+policy.AuditAnnotation, `%.80q is neither "true" nor "false"`, d.Audit)
		cilium.mistypedAudit = true
	}
	for name := range strings.SplitSeq(strings.ReplaceAll(d.Share, " ", ""), ",") {
		if d.Share != "" && name != "*" && validate.Name("cluster", name) != nil {
			r.reject("annotation "+policy.ShareAnnotation, `%.80q is not a cluster name: want comma-separated names, or "*"`, name)
		}
	}
	if d.MistypedShare != "" && d.Share == "" {
		r.reject("annotation "+d.MistypedShare, "it is unknown, so no peer enforces the policy: did you mean %s?", policy.ShareAnnotation)
	}
	switch d.Kind {
	case policy.KindNetworkPolicy:
		networkPolicyReader{r}.read(p, d.Body)
	case policy.KindClusterNetworkPolicy, policy.KindAdmin, policy.KindBaselineAdmin:
		clusterPolicyReader{r}.read(p, d.Body)
	case policy.KindCilium, policy.KindCiliumClusterwide:
		cilium.read(p, d.Body)
	default:
		if d.OfPlugin() && cluster == d.Cluster {
			r.readPlugin(p, d.Body)
			break
		}
		r.reject("kind", "%.80q is not known to this version", d.Kind)
	}
	cilium.checkInspections(p)
	cilium.addGatewayRules(p, d.Gateways)
	p.Warnings = r.warnings
	p.Differences = r.differences
	return p, r.err()
}

// reader decodes the values that all policy kinds share, and collects the errors
// and warnings of one object. Each kind has a reader that builds on it.
type reader struct {
	namespace string
	refused   []string
	warnings  []string
	// differences are those of the warnings that compare with Cilium.
	differences []policy.Difference
}

// maxMessages bounds the errors and the warnings that are reported for an object.
const maxMessages = 5

func (r *reader) warn(field, format string, args ...any) {
	if len(r.warnings) < maxMessages {
		r.warnings = append(r.warnings, field+": "+fmt.Sprintf(format, args...))
	}
}

// warnOfDifference is warn for a field that Cilium enforces differently.
func (r *reader) warnOfDifference(kind policy.DifferenceKind, field, format string, args ...any) {
	before := len(r.warnings)
	r.warn(field, format, args...)
	if len(r.warnings) > before {
		r.differences = append(r.differences, policy.Difference{Kind: kind, Warning: r.warnings[before]})
	}
}

func (r *reader) reject(field, format string, args ...any) {
	r.refused = append(r.refused, field+": "+fmt.Sprintf(format, args...))
}

func (r *reader) err() error {
	if len(r.refused) == 0 {
		return nil
	}
	return errors.New(strings.Join(phrase.Shorten(r.refused, maxMessages, "and %d more"), "; "))
}

// rules parses each rule of a list independently. read receives a rule with its
// name and direction, sets the action, and returns the resulting rules.
func rules[T any](r *reader, at string, d policy.Direction, list []json.RawMessage, read func(*policy.Rule, *T) []policy.Rule) (all []policy.Rule) {
	for i, text := range list {
		before := len(r.refused)
		rule := policy.Rule{Name: item(at, i), Direction: d}
		var written T
		r.decode(rule.Name, text, &written)
		switch meant := read(&rule, &written); {
		case len(r.refused) == before:
			all = append(all, meant...)
		case rule.Action != policy.Allow, rule.Authenticated:
			all = append(all, denyAll(rule.Name, d))
		}
	}
	return all
}

var anyPeer = []policy.Peer{{Any: true}}

func item(list string, i int) string { return fmt.Sprintf("%s[%d]", list, i) }
