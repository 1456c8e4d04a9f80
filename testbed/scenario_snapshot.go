package testbed

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/observe/api"
)

// sources is the set of data sources that a condition reads.
type sources uint8

const (
	readMaps sources = 1 << iota
	readViews
	readStatus
	readTraffic
	// forceRefresh requests a fresh snapshot instead of a cached one.
	forceRefresh
)

// snapshot is the test-bed's observed state at one time.
type snapshot struct {
	at time.Time
	// since is when the last action took effect, or when a continuous check began.
	since time.Time
	// servers of the service, those on nodes that are down included.
	servers []server
	// The BPF state, membership view and problems of each node with a running agent.
	kernels  map[identity.NodeName][]frontend
	views    map[identity.NodeName]*api.Members
	problems map[identity.NodeName][]string
	// silent holds the errors of running agents that did not respond.
	silent []string
	// bedProblems lists the problems of the bed as a whole.
	bedProblems []string
	// Completed traffic by source cluster, and the times of faults.
	traffic map[string]*LoadResult
	faults  []interval
	// bound returns the effective limit on how long a fault's effects may last.
	bound func(time.Duration) time.Duration
	// extraRequestTime is how much longer a request may be in flight at a distance.
	extraRequestTime time.Duration
}

// server is a backend of the scenario's service.
type server struct {
	name    string // CLUSTER/POD
	node    identity.NodeName
	address netip.AddrPort
	// runs is false while its node is down.
	runs bool
}

// frontend is one of the service's addresses in a node's BPF maps.
type frontend struct {
	address netip.Addr
	// known is false if the maps lack it, or if reading them failed with unread.
	known  bool
	unread error
	// backends that new connections choose from, one entry a slot.
	backends []netip.AddrPort
}

// interval is the time span of an action.
type interval struct{ from, to time.Time }

// frontendsIn calls fn for each frontend in a scope, until it returns a problem.
// An empty scope is a problem too.
func (s *snapshot) frontendsIn(in scope, fn func(frontend) string) string {
	seen := false
	for _, node := range sortedNodes(s.kernels) {
		if !in.has(node) {
			continue
		}
		for _, f := range s.kernels[node] {
			seen = true
			problem := "has no entry for the service address"
			if f.known {
				problem = fn(f)
			} else if f.unread != nil {
				problem = fmt.Sprintf("could not be read (%v)", f.unread)
			}
			if problem != "" {
				return fmt.Sprintf("the kernel of %v %s, at %v", node, problem, f.address)
			}
		}
	}
	if !seen {
		return "no agent is running, so no datapath can be checked"
	}
	return ""
}

// viewsIn calls fn for each agent's view in a scope, until it returns a problem.
func (s *snapshot) viewsIn(in scope, fn func(*api.Members) string) string {
	seen := false
	for _, node := range sortedNodes(s.views) {
		if !in.has(node) {
			continue
		}
		seen = true
		problem := "has no gossip"
		if s.views[node].Enabled {
			problem = fn(s.views[node])
		}
		if problem != "" {
			return fmt.Sprintf("%v %s", node, problem)
		}
	}
	if !seen {
		return fmt.Sprintf("no agent reports its view%s", because(strings.Join(s.silent, "; ")))
	}
	return ""
}

func sortedNodes[V any](m map[identity.NodeName]V) []identity.NodeName {
	var nodes []identity.NodeName
	for n := range m {
		nodes = append(nodes, n)
	}
	slices.SortFunc(nodes, func(a, b identity.NodeName) int { return strings.Compare(a.String(), b.String()) })
	return nodes
}

// nameOf names the owner of an address, for messages.
func (s *snapshot) nameOf(a netip.AddrPort) string {
	for _, server := range s.servers {
		if server.address == a {
			return server.name
		}
	}
	return a.String()
}

// lacking returns the servers that are missing from a frontend.
func (s *snapshot) lacking(f frontend, wanted func(server) bool) (names []string) {
	for _, server := range s.servers {
		if wanted(server) && !slices.Contains(f.backends, server.address) {
			names = append(names, server.name)
		}
	}
	return names
}
