package history

import (
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// World is a mesh in which all clusters are connected, and every node has one pod in
// each namespace, with the label app=web. It has no Services yet.
type World interface {
	// Kubernetes reports whether a cluster's Services and gateway objects come from an
	// API server, which never fails. It then takes them through Client as well.
	Kubernetes(cluster string) bool
	Nodes(cluster string) []Node
	Client(Node) *api.Client

	// StartAgent starts an agent whose clock is off by skew. It need not be healthy.
	StartAgent(n Node, skew time.Duration) error
	KillAgent(Node)
	// SetRelease chooses the previous release or this one for a node's next agent, if the
	// World has both.
	SetRelease(n Node, previous bool)
	// PowerOff discards the kernel state of a node whose agent is not running. Its pods
	// return with its agent, and may get each other's IPs.
	PowerOff(Node)
	// Cut separates a node from all etcds, and may separate it from all other nodes.
	Cut(n Node, cut bool)
	FillDisk(n Node, full bool)
	StateDir(Node) string
	// SetExtraPod adds or removes a second pod, and reports whether that worked.
	SetExtraPod(n Node, namespace string, present bool) bool
	// ReplacePods deletes a node's pods, and starts others that may get their IPs.
	ReplacePods(Node)
	// Slow delays the writes of one of a node's reconcilers, or of none.
	Slow(n Node, reconciler string)
	// StallSlices keeps the EndpointSlices of a Kubernetes cluster as they are.
	StallSlices(cluster string, stalled bool)

	SetEtcd(cluster string, up bool)
	WipeEtcd(cluster string)
	SnapshotEtcd(cluster string)
	// RevertEtcd restores the last snapshot.
	RevertEtcd(cluster string)

	// Wait lets time pass. A real mesh may return early, once done returns true.
	Wait(d time.Duration, done func() bool)
	// Observe describes a node whose agent is running.
	Observe(Node) Observation
}

// Traffic is implemented by a World that can follow every possible connection.
type Traffic interface {
	// Misdelivery describes the first moment at which a connection to a Service could
	// reach another pod, from any node. It returns nil if there was none.
	Misdelivery() *Violation
	// Reached returns the node of each pod that now accepts a node's connections to
	// a namespace's Service, sorted.
	Reached(n Node, namespace string) []string
}

// Observation is what a node enforces.
type Observation struct {
	// Facts lacks those that do not apply, such as the password of a Service that
	// the node does not serve.
	Facts map[Fact]Value
	// Widest is the union of each fact's values since the last observation. It may be nil.
	Widest map[Fact]Value
	// Backends has the node of each backend, by namespace, sorted.
	Backends map[string][]string
}

// Fact is one thing that administrators decide about a cluster.
type Fact struct {
	Kind Kind
	// Of is a namespace or a peer.
	Of string
}

func (f Fact) String() string { return string(f.Kind) + "(" + f.Of + ")" }

// Value has one bit for each access that a fact allows.
type Value uint8

// The values of a fact with one bit.
const (
	Closed Value = iota
	Open
)

// OpenIf converts a condition to a Value.
func OpenIf(open bool) Value {
	if open {
		return Open
	}
	return Closed
}

// NamespaceBits returns the Value of a scope.
func NamespaceBits(has func(namespace string) bool) (v Value) {
	for i, namespace := range Namespaces {
		v |= OpenIf(has(namespace)) << i
	}
	return v
}

// Kind is a kind of fact.
type Kind string

const (
	Policy   Kind = "policy"   // Open unless a network policy isolates a namespace's pods
	Control  Kind = "control"  // Open unless the Service has an access control
	Boundary Kind = "boundary" // Open if the Service uses backends in other clusters
	Drain    Kind = "drain"    // Open unless the cluster is drained
	Consent  Kind = "consent"  // Open if a peer's policies are accepted
	Link     Kind = "link"     // Open while a peer is connected
	Export   Kind = "export"   // the namespaces that a peer may use
	Import   Kind = "import"   // the namespaces in which a peer's backends are used
)

// Backends names a Service in a [Violation]. It is not decided, and so has no rules.
const Backends Kind = "backends"

// kindRules says how a kind of fact is checked.
type kindRules struct {
	initial Value
	// access is false if no value is safer than another.
	access bool
	// exact is false if a node may allow less than was decided, for other reasons.
	exact bool
	// excuse is the ID of the problem with which a node may lag.
	excuse string
	// files are parts of the names of the state files that hold the decisions.
	files []string
}

var allNamespaces = NamespaceBits(func(string) bool { return true })

var kinds = map[Kind]kindRules{
	Policy: {initial: Open, access: true, exact: true, excuse: problem.Policy, files: []string{"polic"}},
	Control: {
		initial: Open, access: true, exact: true, excuse: problem.Gateway, files: []string{"gateway", "incarnation"},
	},
	Boundary: {initial: Open, access: true, files: []string{"decided-boundaries"}},
	Drain:    {initial: Open, exact: true, files: []string{"drain"}},
	Consent:  {initial: Closed, access: true, exact: true, excuse: problem.Policy, files: []string{"polic"}},
	Link:     {initial: Open, access: true, files: []string{"peers"}},
	Export:   {initial: allNamespaces, access: true, exact: true, excuse: problem.Peer, files: []string{"peers"}},
	Import:   {initial: allNamespaces, access: true, files: []string{"peers"}},
}
