// Package causes explains why traffic fails, for "clustermesh troubleshoot".
//
// [Find] takes [Evidence] (configuration, live test connections and flow records)
// and returns the causes that it supports, and those that it rules out. It names a
// cause only on evidence: a failure that nothing explains has the ID [Unknown].
// What counts as a failure is defined in package flow. This package does no I/O.
//
// This package is not a stable API.
package causes

import (
	"cmp"
	"slices"
	"time"

	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow/flowjoin"
)

// ID identifies a kind of cause. Unlike the texts, IDs are stable.
type ID string

// Kinds of cause. docs/use/troubleshooting.md lists the evidence for each.
const (
	NotGlobal        ID = api.MismatchNotGlobal
	NotShared        ID = api.MismatchNotShared
	NotExported      ID = api.MismatchNotExported
	OutOfScope       ID = api.MismatchScope
	PortsDiffer      ID = api.MismatchPorts
	NamespaceDiffers ID = api.MismatchNamespace
	IPFamilyDiffers  ID = api.MismatchIPFamily
	ImportFailed     ID = "import-failed"
	NotMirrored      ID = "not-mirrored"
	NameNotResolved  ID = problem.Unresolved
	RealIP           ID = "real-ip"
	PeerAgentsDown   ID = "peer-agents-down"
	NotApplied       ID = "not-applied"
	NoBackend        ID = "no-backend"
	BackendsWithheld ID = problem.Withheld
	WrongPort        ID = "wrong-port"
	// PortClosed and BackendStopped mean that backends refuse connections. With PortClosed, no
	// backend is known to have ever accepted one.
	PortClosed          ID = "port-closed"
	BackendStopped      ID = "backend-stopped"
	BackendSilent       ID = "backend-silent"
	BackendSlow         ID = "backend-slow"
	BackendReset        ID = "backend-reset"
	BackendError        ID = "backend-error"
	ClusterFailing      ID = problem.ClusterFailing
	UnknownCluster      ID = lb.MistakeUnknownCluster
	UnknownLabel        ID = lb.MistakeUnknownLabel
	OrdersDiffer        ID = lb.MistakeOrdersDiffer
	BoundaryDiffers     ID = lb.MistakeBoundaryDiffers
	NoEffect            ID = lb.MistakeNoEffect
	EgressDenied        ID = "egress-denied"
	IngressDenied       ID = "ingress-denied"
	SourceDenied        ID = "source-denied"
	DNSDenied           ID = "dns-denied"
	DNSFailed           ID = "dns-failed"
	NoRoute             ID = "no-route"
	RouteInvalid        ID = "route-invalid"
	CertificateExpired  ID = "certificate-expired"
	CertificateExpiring ID = "certificate-expiring"
	TLSFailed           ID = "tls-failed"
	ProxyRejected       ID = "proxy-rejected"
	Dropped             ID = "dropped"
	// ForwardDropped is the FORWARD policy of iptables-legacy dropping a pod's external traffic.
	ForwardDropped   ID = "forward-dropped"
	PacketsLost      ID = "packets-lost"
	NodeUnreachable  ID = problem.Unreachable
	NodeDown         ID = "node-down"
	MTUBlackHole     ID = "mtu-black-hole"
	MTUReduced       ID = problem.PathMTU
	PeerDisconnected ID = problem.Peer
	Unknown          ID = "unknown"
)

// Impact is how much a cause matters now.
type Impact string

// Impacts, from worst to least.
const (
	// Failing means that a live check fails, or that clients keep failing. Clients keep
	// failing if their attempts meet [flow.Tally.Failing]'s threshold, or if at least half of
	// them fail.
	Failing Impact = "failing"
	// Degraded is a fault that is not known to make clients fail.
	Degraded Impact = "degraded"
	// Rare failures continue, but stay below [flow.Tally.Failing]'s threshold.
	Rare Impact = "rare"
	// Over means that the failures have stopped.
	// The clients have had other results since, a test connection succeeds, or the last failure is
	// over a minute old.
	Over Impact = "over"
)

func (i Impact) rank() int { return slices.Index([]Impact{Failing, Degraded, Rare, Over}, i) }

// Cause is one explanation, with its evidence.
type Cause struct {
	ID     ID     `json:"id"`
	Impact Impact `json:"impact"`
	Text   string `json:"text"`
	// Fix is the next step, unless Text includes it.
	Fix string `json:"fix,omitempty"`
	// Count is the number of recorded failures, and Last the time of the latest.
	Count int       `json:"count,omitempty"`
	Last  time.Time `json:"last,omitzero"`
	// First is the time of the earliest recorded failure, and Since that at which the fault
	// began, if the agent knows it.
	First time.Time `json:"first,omitzero"`
	Since time.Time `json:"since,omitzero"`
	// MayBeIntended marks traffic that is rejected by configuration, such as a
	// policy, while other traffic succeeds.
	MayBeIntended bool `json:"mayBeIntended,omitempty"`
}

// Report is the result of [Find].
type Report struct {
	// Causes is sorted by impact, and then by count.
	Causes   []Cause  `json:"causes,omitempty"`
	RuledOut []string `json:"ruledOut,omitempty"`
}

// Failing returns the first cause that makes clients fail, or nil.
func (r Report) Failing() *Cause {
	if len(r.Causes) == 0 || r.Causes[0].Impact != Failing {
		return nil
	}
	return &r.Causes[0]
}

// Evidence is what is known about one Service, Gateway, pod or peer. Any part may
// be missing.
type Evidence struct {
	Now time.Time
	// Service or Gateway is the subject. With neither, there is only traffic.
	Service *api.Service
	Gateway *api.Gateway
	// Status and Gateways are from the queried agent.
	Status   *api.Status
	Gateways api.GatewayList
	Probes   []Probe
	Client   *Client
	Traffic  Traffic
	// NodeProblems has the problems of the nodes in [Traffic.NodesWithoutExternalReplies].
	NodeProblems map[string][]api.Problem
	// Ingresses are the names of those that need the Service's EndpointSlices, unless
	// Causeway serves them.
	Ingresses []string
}

// Probe is a test connection from a node to a backend of the Service.
type Probe struct {
	api.Try
	// From is the node, as CLUSTER/NODE.
	From string
	// Policy is the policies' verdict on the connection, if that is known.
	Policy *api.PolicyAnswer
}

// Inconclusive reports whether a policy does not admit the node, so that the
// failed connection says nothing about the Service's clients.
func (p Probe) Inconclusive() bool {
	return p.Error != "" && p.Policy != nil && !p.Policy.Allowed && !p.NodeUnreachable()
}

// Client is a pod from which the Service was tested.
type Client struct {
	// Pod is CLUSTER/NAMESPACE/NAME.
	Pod   string
	Tries []api.Try
	// Policy has the verdicts for each port and kind of backend.
	Policy []api.PolicyAnswer
}

// Traffic holds the subject's recent connections, requests and DNS queries.
type Traffic struct {
	// Items has each once. Failures may reach back further than successes.
	Items []flowjoin.Item
	// Since is the time from which Items has the successes too.
	Since time.Time
	// Complete means that all nodes responded, and lost no records.
	Complete bool
}

// Find returns the causes that the evidence supports.
func Find(e Evidence) Report {
	d := newDiagnosis(e)
	d.checkConfiguration()
	d.checkClusters()
	d.checkRoutes()
	d.checkNetwork()
	d.checkTraffic()
	d.checkFailover()
	d.checkProbes()
	d.checkClient()
	for _, f := range d.findings {
		f.impact = d.impactOf(f)
	}
	var r Report
	for _, f := range d.findings {
		if !slices.ContainsFunc(d.findings, f.followsFrom) {
			r.Causes = append(r.Causes, d.causeOf(f))
		}
	}
	last := func(c Cause) int {
		if c.MayBeIntended {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(r.Causes, func(a, b Cause) int {
		return cmp.Or(cmp.Compare(a.Impact.rank(), b.Impact.rank()), cmp.Compare(last(a), last(b)),
			cmp.Compare(b.Count, a.Count))
	})
	r.RuledOut = d.ruledOut()
	return r
}
