package globaldns

import (
	"math"
	"math/bits"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"causeway/lb"
)

// ClusterState is a cluster's state as the local cluster sees it. The local
// cluster is always alive, so each side of a partition answers with itself.
type ClusterState struct {
	Alive   bool `json:"alive,omitempty"`
	Drained bool `json:"drained,omitempty"`
}

// Health is what a choice depends on besides the record.
//
// A change of backends reaches the servers only through their cluster's etcd. The death of the
// backends' nodes is noticed without etcd, if the Service runs on at most 16 nodes.
type Health struct {
	// Clusters is by name. A missing cluster is not alive.
	Clusters map[string]ClusterState
	// Failing holds the [Endpoint.Targets] that fail their probes.
	Failing map[string]bool
}

// Choice is a candidate's part in the answers.
type Choice struct {
	*Candidate
	// Weight is 0 if the candidate is in no answer.
	Weight uint64
	// State is "ready", or the reason why other candidates come first.
	State string

	rank int
}

// Penalties that rank candidates. Each exceeds all that come before it together.
const (
	probePenalty = 10
	deadPenalty  = 20
)

// weightScale is the sum of the choices' weights.
const weightScale = 1e12

// Choose returns a choice for each candidate. Only those with the best state get
// a weight, however bad that state is, so at least one always has one. The split
// applies among them.
func Choose(candidates []Candidate, split Split, h Health) []Choice {
	choices := make([]Choice, len(candidates))
	best := math.MaxInt
	for i := range candidates {
		c := &choices[i]
		c.Candidate = &candidates[i]
		c.rank, c.State = h.rank(c.Candidate)
		best = min(best, c.rank)
	}
	clusters := make([]lb.Candidate, len(choices))
	for i, c := range choices {
		clusters[i].Cluster = c.Cluster
		if c.rank == best {
			clusters[i].Ready = 100 - c.Shortfall
			clusters[i].Total = 100
		}
	}
	for i, c := range lb.Decide(split.preference(), clusters).Clusters {
		choices[i].Weight = uint64(math.Round(c.Share * weightScale))
	}
	return choices
}

// rank orders candidates; lower is better. A drained cluster still serves, so it
// comes before one that would fail some requests.
func (h Health) rank(c *Candidate) (rank int, state string) {
	cluster := h.Clusters[c.Cluster]
	switch c.Ready {
	case "", Local:
		rank = 0
		state = "ready"
		if c.Shortfall > 0 {
			state = "below min-ready, or ramping up"
		}
	case Remote:
		rank = 1
		state = "uses other clusters' backends"
	case NotReady:
		rank = 6
		state = "no ready backend, or not served"
	default:
		rank = 4
		state = "only partly ready"
	}
	if cluster.Drained {
		rank = max(rank+1, 2)
		state = "drained"
	}
	if h.FailsProbes(c.Endpoint) {
		rank += probePenalty
		state = "fails the probe"
	}
	if !cluster.Alive {
		rank += deadPenalty
		state = "unreachable"
	}
	return rank, state
}

// FailsProbes reports whether all of an endpoint's probes fail.
func (h Health) FailsProbes(e Endpoint) bool {
	if len(h.Failing) == 0 {
		return false
	}
	targets := e.Targets()
	return len(targets) > 0 && !slices.ContainsFunc(targets, func(t string) bool { return !h.Failing[t] })
}

// Targets returns the HOST:PORT of each probe.
func (e Endpoint) Targets() (targets []string) {
	if e.Port == 0 {
		return nil
	}
	for _, a := range e.Addresses {
		targets = append(targets, netip.AddrPortFrom(a, e.Port).String())
	}
	if len(targets) == 0 && e.Hostname != "" {
		targets = append(targets, net.JoinHostPort(e.Hostname, strconv.Itoa(int(e.Port))))
	}
	return targets
}

// Answer is the response to one query: a cluster's addresses, or its load
// balancer's name. The zero value means that there is no address of that family.
type Answer struct {
	Cluster   string
	Addresses []netip.Addr
	CNAME     string
}

// Answer selects one cluster, because resolvers reorder the records of a set and
// would lose the weights. draw must be uniformly distributed.
//
// Clients that have both families prefer IPv6. So a cluster that is not in use
// never supplies an IPv6 address, but it does supply an IPv4 address if those in
// use have none.
func (r *Record) Answer(ipv6 bool, h Health, draw uint64) Answer {
	inFamily := func(a netip.Addr) bool { return a.Is6() == ipv6 }
	lacks := func(c Candidate) bool { return len(c.Addresses) > 0 && !slices.ContainsFunc(c.Addresses, inFamily) }
	candidates := r.Candidates
	if !ipv6 && slices.ContainsFunc(candidates, lacks) {
		candidates = slices.DeleteFunc(slices.Clone(candidates), lacks)
	}
	choices := Choose(candidates, r.Split, h)
	// Resolvers cache a CNAME for both families. If AAAA queries could draw it while
	// they cannot draw the other clusters, it would get two chances.
	supplies := func(c Choice) bool { return c.Weight > 0 && slices.ContainsFunc(c.Addresses, inFamily) }
	excluded := func(c Choice) bool { return c.Weight > 0 && lacks(*c.Candidate) }
	if slices.ContainsFunc(choices, excluded) && !slices.ContainsFunc(choices, supplies) {
		return Answer{}
	}
	choices = slices.DeleteFunc(choices, excluded)
	var total uint64
	for _, c := range choices {
		total += c.Weight
	}
	point, _ := bits.Mul64(draw, total)
	for _, c := range choices {
		if point >= c.Weight {
			point -= c.Weight
			continue
		}
		if len(c.Addresses) == 0 {
			return Answer{Cluster: c.Cluster, CNAME: c.Hostname}
		}
		all := slices.DeleteFunc(slices.Clone(c.Addresses), func(a netip.Addr) bool { return !inFamily(a) })
		return Answer{Cluster: c.Cluster, Addresses: h.responding(all, c.Port)}
	}
	return Answer{}
}

// responding leaves out the addresses that fail their probes, unless all do.
func (h Health) responding(all []netip.Addr, port uint16) []netip.Addr {
	if len(h.Failing) == 0 {
		return all
	}
	failing := func(a netip.Addr) bool { return h.Failing[netip.AddrPortFrom(a, port).String()] }
	if some := slices.DeleteFunc(slices.Clone(all), failing); len(some) > 0 {
		return some
	}
	return all
}

// String returns "east=90,west=10", "east>west", or "" for equal shares.
func (s Split) String() string { return s.preference().String() }

func (s Split) preference() lb.Preference {
	return lb.Preference{Weights: s.Weights, Failover: s.Failover, MinReady: 1}
}
