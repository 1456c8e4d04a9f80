// Package suggest writes the least network policies that allow observed traffic.
//
//	c := suggest.New(suggest.Options{Namespace: "shop", Kind: policy.KindCilium})
//	c.Add(item) // for each record and notice, in any order
//	s, err := c.Suggest()
//	os.Stdout.Write(s.YAML)
//
// A [Collector] keeps one edge for each pair of peers and port, and no records.
// The package does no I/O.
//
// This package is not a stable API.
package suggest

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/internal/validate"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/policy"
)

// DefaultMaxAddresses is the default of Options.MaxAddresses.
const DefaultMaxAddresses = 32

// Options says which policies to write.
type Options struct {
	Namespace string
	// Cluster is where the policies will be applied. If it is empty, the records
	// must have the namespace's pods of only one cluster.
	Cluster string
	// Kind is policy.KindCilium or policy.KindNetworkPolicy.
	Kind string
	// Directions are those that the policies restrict. Empty means both.
	Directions []policy.Direction
	// AllowDenied also allows what a policy has denied, and AllowFailed the
	// connections that were refused or got no reply.
	AllowDenied, AllowFailed bool
	// Audit puts the policies in audit mode.
	Audit bool
	// MaxAddresses limits the external addresses that are listed for one port of a
	// workload. With more, the rule allows every external address.
	MaxAddresses int
	// Since and Until, if set, limit the records by their time.
	Since, Until time.Time
	// ClusterIPs identifies the Services that kube-proxy balances, which a flow shows
	// as an external address if its agent did not know the Service yet.
	ClusterIPs map[netip.Addr]lb.Name
}

// Suggestion is a set of policies, with what to know before applying them.
type Suggestion struct {
	// YAML has the policies. Its comments repeat Summary and Warnings.
	YAML []byte
	// Summary names the namespace, the cluster and the period that the flows cover.
	Summary string
	// Warnings are about gaps in the flows, rules that allow more than was observed,
	// and traffic that is not allowed. Each is one line of printable ASCII.
	Warnings []string
}

// Collector reduces flow records to edges. It is not safe for concurrent use.
//
// The same flows always give the same output, and having none is an error. An accepted
// connection gets a rule even if it failed later, and so does UDP without replies. Rules have
// the backends' ports, even behind a Service or a proxy. Drops that no policy caused, and
// records without the pod's labels, are only reported, for up to 100 pairs.
type Collector struct {
	// redacted is set if a record has come through the shared UI's filter.
	redacted bool
	o        Options
	pods     map[string]*podSet
	edges    map[edgeKey]*edge
	// imports has the ServiceImports' names, by derived name.
	imports map[lb.Name]string
	// unconfirmed counts the edges without evidence that they work, and truncated is
	// set once one did not fit.
	unconfirmed int
	truncated   bool
	// unidentified is set if a record lacks the labels of a pod in the namespace.
	unidentified bool
	coverage     coverage
}

// Check rejects an invalid namespace or kind.
func (o Options) Check() error {
	if o.Kind != policy.KindCilium && o.Kind != policy.KindNetworkPolicy {
		return fmt.Errorf("kind %q: want %s or %s", o.Kind, policy.KindCilium, policy.KindNetworkPolicy)
	}
	return validate.Name("namespace", o.Namespace)
}

// New returns an empty Collector. The options must have passed [Options.Check].
func New(o Options) *Collector {
	if len(o.Directions) == 0 {
		o.Directions = []policy.Direction{policy.Ingress, policy.Egress}
	}
	o.MaxAddresses = cmp.Or(max(o.MaxAddresses, 0), DefaultMaxAddresses)
	return &Collector{o: o, pods: map[string]*podSet{}, edges: map[edgeKey]*edge{}, coverage: newCoverage()}
}

// Filters returns the flow filters that select all records that matter.
func (o Options) Filters() []flow.Filter {
	end := flow.EndFilter{Pods: []string{o.Namespace + "/"}}
	if o.Cluster != "" {
		end.Clusters = []string{o.Cluster}
	}
	return []flow.Filter{{Source: end}, {Destination: end}}
}

// Add takes a record or a notice. Adding a record twice changes nothing.
func (c *Collector) Add(item flow.Item) {
	c.coverage.notice(item)
	r := item.Record
	if r != nil && !r.Time.Before(c.o.Since) && (c.o.Until.IsZero() || !r.Time.After(c.o.Until)) {
		c.addRecord(r)
		c.redacted = c.redacted || isRedacted(r.Source) || isRedacted(r.Destination)
	}
}

// isRedacted reports whether the shared UI has hidden an end. No real workload has a
// space in its name.
func isRedacted(e flow.End) bool { return !e.IP.IsValid() && strings.Contains(whoOf(e).Workload, " ") }

// Suggest returns the policies for the records so far. It fails if there are none
// of the namespace, since policies from no evidence would deny everything.
func (c *Collector) Suggest() (Suggestion, error) {
	if c.redacted {
		return Suggestion{}, errors.New("the flows hide the pods of other namespaces, such as DNS, and policies " +
			"without them would deny that traffic: run this as a user who may read all namespaces")
	}
	cluster, err := c.coverage.cluster(c.o)
	if err != nil {
		return Suggestion{}, err
	}
	p := c.plan(cluster)
	if len(p.subjects) == 0 {
		return Suggestion{}, fmt.Errorf("the flows of namespace %s have no connection of a pod with known labels: "+
			"include the records of kind connection, or observe a longer period", c.o.Namespace)
	}
	s := Suggestion{
		Summary:  oneLine(c.coverage.summary(c.o.Namespace, cluster)),
		Warnings: slices.Concat(c.coverage.warnings(cluster, c.o.Since), p.warnings()),
	}
	for i, text := range s.Warnings {
		s.Warnings[i] = oneLine(text)
	}
	s.YAML, err = p.render(s.Summary, s.Warnings)
	return s, err
}
