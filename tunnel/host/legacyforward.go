package host

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/tunnel/internal/xtables"
)

// The rules of forwardchains.go cannot be added to iptables-legacy, where a change replaces the
// whole table and would race with kube-proxy. Its DROP policy is reported instead.

// legacyInterval is how long a result is reused, because a check copies the whole table.
const legacyInterval = 5 * time.Second

// legacyForward caches the result of [Firewall.Problems].
type legacyForward struct {
	mu       sync.Mutex
	checked  time.Time
	problems problem.List
}

// Problems reports a FORWARD policy of iptables-legacy that has dropped packets, unless a rule
// accepts the pods' traffic by its interface or source.
func (f *Firewall) Problems() problem.List {
	cache := &f.legacy
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if f.podLinks == "" || time.Since(cache.checked) < legacyInterval {
		return cache.problems
	}
	cache.checked = time.Now()

	var problems problem.List
	err := f.netns.Run(func() error {
		for _, cidr := range f.podCIDRs {
			filter, err := xtables.Read(cidr.Addr().Is4())
			if err != nil {
				return err
			}
			if filter.ForwardDrops > 0 && !acceptsPods(filter, f.podLinks, cidr) {
				problems = append(problems, forwardDrop(f.podLinks, cidr))
			}
		}
		return nil
	})

	// A read fails while the table is being replaced, which says nothing new.
	if err == nil {
		cache.problems = problems
	}
	return cache.problems
}

func acceptsPods(filter xtables.Filter, links string, cidr netip.Prefix) bool {
	return slices.ContainsFunc(filter.Accepts, func(r xtables.Rule) bool {
		return strings.HasPrefix(r.In, links) || r.Source.Overlaps(cidr)
	})
}

// forwardDrop has a code, by which troubleshoot explains unanswered connections.
func forwardDrop(links string, cidr netip.Prefix) problem.Problem {
	program := "iptables-legacy"
	code := problem.CodeForwardDropIPv4
	if cidr.Addr().Is6() {
		program = "ip6tables-legacy"
		code = problem.CodeForwardDropIPv6
	}

	return problem.New(problem.Datapath,
		"pods may not reach hosts outside the mesh: the FORWARD policy of %s has dropped packets, "+
			"and no rule accepts the pods' interfaces or CIDR", program).
		Advise("run \"%s -A FORWARD -i %s+ -j ACCEPT\" and \"%s -A FORWARD -o %s+ -m conntrack --ctstate "+
			"ESTABLISHED,RELATED -j ACCEPT\" on the node", program, links, program, links).
		WithCode(code)
}
