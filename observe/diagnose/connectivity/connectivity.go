// Package connectivity tests connected clusters from inside, with probe pods. It
// decides what to check and what a failure means. Package k8s/probes creates the
// pods, and package probe runs in them.
//
// This package is not a stable API.
package connectivity

import (
	"context"
	"net/netip"
	"time"

	"causeway/observe/api"
	"causeway/observe/diagnose/connectivity/probe"
)

// Names of the checks.
const (
	Peering       = "peering"
	PodToPod      = "pod-to-pod"
	MTU           = "mtu"
	ServiceL4     = "service-l4"
	ServiceL7     = "service-l7"
	DNS           = "dns"
	DNSHeadless   = "dns-headless"
	DNSClusterset = "dns-clusterset"
	PolicyIngress = "policy-ingress"
	PolicyEgress  = "policy-egress"
)

// Optional lists the checks that can be left out. The others are their
// prerequisites.
var Optional = []string{MTU, ServiceL4, ServiceL7, DNS, DNSHeadless, DNSClusterset, PolicyIngress, PolicyEgress}

// Status is the outcome of a check.
type Status string

// Outcomes. A check that could not run is Skipped, never Passed.
const (
	Passed  Status = "passed"
	Failed  Status = "failed"
	Skipped Status = "skipped"
)

// Result is one check in one direction and IP family.
type Result struct {
	Check string `json:"check"`
	// From and To are cluster names.
	From   string `json:"from"`
	To     string `json:"to"`
	Family Family `json:"family,omitempty"`
	Status Status `json:"status"`
	// Detail says what was verified, what failed, or why the check was skipped.
	Detail string `json:"detail"`
	// Fix names the likely cause of a failure, and what to do.
	Fix string `json:"fix,omitempty"`
}

// Report is the outcome of a run.
type Report struct {
	// OK is true if the run completed and no check failed.
	OK bool `json:"ok"`
	// Namespace is where the probe pods ran, in every cluster.
	Namespace string   `json:"namespace"`
	Results   []Result `json:"results"`
	// Error says why the run did not complete.
	Error string `json:"error,omitempty"`
}

// Count returns the number of results with a status.
func (r Report) Count(s Status) (n int) {
	for _, result := range r.Results {
		if result.Status == s {
			n++
		}
	}
	return n
}

// Family is an IP family.
type Family string

// IP families.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

// pick returns the address of the family, or the zero Addr.
func (f Family) pick(addresses []netip.Addr) netip.Addr {
	for _, a := range addresses {
		if a.Is4() == (f == IPv4) {
			return a
		}
	}
	return netip.Addr{}
}

// Config configures a run.
type Config struct {
	Clusters []Cluster
	// Namespace is unique to the run, and the same in all clusters.
	Namespace string
	// Skip names checks from Optional.
	Skip []string
	// Keep leaves the pods running.
	Keep bool
	// RetryTimeout is how long a failing check is retried.
	RetryTimeout time.Duration
	// Progress gets messages for people, and Result each result once it is
	// known. They are not called concurrently.
	Progress func(string)
	Result   func(Result)
}

// Cluster is one cluster under test.
type Cluster struct {
	// Context is its name in the kubeconfig.
	Context string
	Agent   Agent
	Probes  Probes
}

// Agent is any agent of a cluster.
type Agent interface {
	Status(context.Context) (*api.Status, error)
	Addresses(context.Context) ([]api.Address, error)
	PolicyStatus(context.Context) (api.PolicyStatus, error)
}

// Probes manages a run's objects in one cluster.
type Probes interface {
	// Deploy creates the namespace, pods and Services, and waits for the pods.
	Deploy(ctx context.Context, plan Plan) (Deployment, error)
	// Restrict creates policies that apply to both pods. At probe.IngressPort
	// they accept only the peers' first pods, and at probe.EgressPort they may
	// connect only to those.
	Restrict(ctx context.Context) error
	// Probe runs a batch in a pod.
	Probe(ctx context.Context, pod string, batch probe.Batch) ([]probe.Result, error)
	// Finish deletes what Deploy created, even if that failed, unless the plan
	// keeps it. It also deletes what killed runs left. The notes are for people.
	Finish(ctx context.Context) (notes []string, err error)
}

// Plan says what to deploy in one cluster.
type Plan struct {
	Namespace string
	// Cluster is this cluster's name, and Peers are the others'.
	Cluster  string
	Peers    []string
	Services []Service
	Keep     bool
	// Isolated means that the pods need a policy to connect at all.
	Isolated bool
}

// Service is a Service for the probe pods' probe.Port.
type Service struct {
	Name string
	// Of is the cluster whose pods it selects.
	Of                   string
	Global, L7, Headless bool
	// Exported asks for a ServiceExport, if the cluster has the CRD.
	Exported bool
}

// Deployment describes what runs in one cluster.
type Deployment struct {
	// Pods are on different nodes, if the cluster has two. Each one's server
	// responds as NAMESPACE/NAME.
	Pods       [2]Pod
	ClusterIPs map[string][]netip.Addr // by Service
	// MCS is true if the cluster has the CRDs of the Multi-Cluster Services API.
	MCS bool
	// ClustersetDNS is true if Causeway's server for clusterset.local is
	// installed.
	ClustersetDNS bool
}

// Pod is a probe pod.
type Pod struct {
	Name, Node string
	IPs        []netip.Addr
}
