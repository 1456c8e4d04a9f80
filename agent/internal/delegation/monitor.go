package delegation

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb/globaldns"
	"causeway/observe/api"
)

const (
	// interval is the time between checks. It grows by a second per node, so that a
	// cluster of any size sends the parent at most a query per second and zone.
	interval = 20 * time.Second
	// checkTimeout is below the timeout of the local API's clients.
	checkTimeout = 20 * time.Second
	// minAge limits the queries that the local API's clients can cause.
	minAge = time.Second
)

// Monitor checks all zones periodically and on request. It is safe for concurrent
// use.
type Monitor struct {
	// Describe returns the zones and names, and Nodes the cluster's size.
	Describe func() api.GlobalDNS
	Nodes    func() int
	// Resolvers replace those of /etc/resolv.conf.
	Resolvers []netip.AddrPort
	// OnRequest disables the periodic checks, and keeps results out of the status.
	OnRequest bool

	checking sync.Mutex // held during a check, and taken before mu
	mu       sync.Mutex
	results  []result
	at       time.Time
}

type result struct {
	api.DNSDelegation
	// used is set if the zone has names, whose clients a broken delegation fails.
	used bool
}

// Run checks until ctx is done.
func (m *Monitor) Run(ctx context.Context) {
	for !m.OnRequest {
		pause := interval + time.Duration(m.Nodes())*time.Second
		// The first check waits too, because it needs the peers' documents.
		if !wait.Sleep(ctx, pause/2+rand.N(pause)) {
			return
		}
		m.Check(ctx)
	}
}

// Check checks all zones now.
func (m *Monitor) Check(ctx context.Context) []api.DNSDelegation {
	m.checking.Lock()
	defer m.checking.Unlock()
	if time.Since(m.at) < minAge {
		return m.Latest()
	}
	state := m.Describe()
	c := checker{resolvers: m.Resolvers, exchange: exchange, state: state}
	if len(c.resolvers) == 0 {
		c.resolvers = systemResolvers()
	}
	limited, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	results := make([]result, len(state.Zones))
	var tasks sync.WaitGroup
	for i, zone := range state.Zones {
		tasks.Go(func() {
			results[i] = result{c.check(limited, zone), slices.ContainsFunc(state.Names, func(n api.DNSName) bool {
				return n.Ignored == "" && globaldns.Within(n.Name, zone.Name)
			})}
			results[i].Checked = time.Now()
		})
	}
	tasks.Wait()
	if ctx.Err() == nil { // An interrupted check shows nothing about the servers.
		m.mu.Lock()
		m.results = results
		m.at = time.Now()
		m.mu.Unlock()
	}
	return m.Latest()
}

func (m *Monitor) latest() []result {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.results
}

// Latest returns the results of the last check.
func (m *Monitor) Latest() []api.DNSDelegation {
	all := []api.DNSDelegation{}
	for _, r := range m.latest() {
		all = append(all, r.DNSDelegation)
	}
	return all
}

// Section adds the last results to a status, and returns their problems. A zone without
// names only degrades the node, because a new installation cannot be delegated yet.
func (m *Monitor) Section(s *api.Status) (problems problem.List) {
	if m.OnRequest {
		return nil
	}

	for _, r := range m.latest() {
		s.DNSDelegations = append(s.DNSDelegations, r.DNSDelegation)
		if r.State == api.DelegationOK {
			continue
		}

		findings := strings.Join(r.Findings, "; ")
		p := problem.New(problem.DNSDelegation, "the delegation of %s is %s: %s", r.Zone, r.State, findings).
			Advise("compare the parent zone with clustermesh global-dns records")
		if r.State == api.DelegationUnknown {
			p = problem.New(problem.DNSDelegation, "the delegation of %s could not be checked: %s", r.Zone, findings)
		}
		p.Degraded = r.State != api.DelegationBroken || !r.used
		problems = append(problems, p.About(problem.Object, r.Zone))
	}
	return problems
}
