package gate

import (
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/identity"
	"causeway/policy"
)

// Pass evaluates policy for one connection. It is safe for concurrent use.
type Pass struct {
	history
	gate *Gate
	// from is the connection's source. at is the address that a policy
	// redirected it to, if any.
	from     netip.AddrPort
	at       netip.Addr
	protocol policy.Protocol
	// ServerName is the connection's SNI, and TLS is true if it begins like TLS.
	// Set them before calling any method.
	ServerName string
	// OfNode is set if the client is a process of the node. The datapath does not
	// apply the host firewall to the proxy's connections, so the gate does.
	OfNode bool
	TLS    bool

	mu    sync.Mutex
	epoch uint64
	// unrestricted replaces the verdicts of a pod without policies.
	unrestricted bool
	verdicts     map[netip.AddrPort]*Verdict
	// evaluated is set after the first verdict.
	evaluated bool
}

// Service returns the Pass for a connection to a service, where policy may
// allow only some backends.
func (g *Gate) Service(client netip.AddrPort) *Pass {
	return &Pass{gate: g, from: client, protocol: policy.TCP}
}

// Detour returns the Pass for a connection that a policy redirected to the
// proxy. Its destination is fixed, so backend arguments are ignored.
func (g *Gate) Detour(from netip.AddrPort, at netip.Addr, protocol policy.Protocol) *Pass {
	return &Pass{gate: g, from: from, at: at, protocol: protocol}
}

// Verdict is the current policy decision for a connection.
type Verdict struct {
	policy.Flow
	enforced, audited policy.Permit
	sets              []*policy.Set
	kernel            Kernel
	gate              *Gate
	// answers is nil unless the verdict is shared.
	answers *recentAnswers
}

var allowAll = &Verdict{enforced: policy.Permit{Allowed: true}, audited: policy.Permit{Allowed: true}}

// Verdict returns the decision for a backend. It denies traffic if policy
// cannot be evaluated.
func (p *Pass) Verdict(backend netip.AddrPort) *Verdict {
	if !p.gate.InUse() && !p.at.IsValid() {
		return allowAll
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if epoch := p.gate.epoch.Load(); epoch != p.epoch {
		p.epoch = epoch
		p.unrestricted = false
		clear(p.verdicts)
	}
	if p.unrestricted {
		return allowAll
	}
	if v := p.verdicts[backend]; v != nil {
		return v
	}

	v, err := p.findVerdict(backend)
	if err != nil {
		p.gate.log.Debug("denied a connection because its policy could not be evaluated",
			"client", p.from, "error", err)
		v = &Verdict{}
	}
	p.evaluated = true

	if v == allowAll {
		p.unrestricted = true
		return v
	}
	if p.verdicts == nil {
		p.verdicts = map[netip.AddrPort]*Verdict{}
	}
	p.verdicts[backend] = v
	return v
}

// findVerdict returns another connection's verdict if there is one, and otherwise evaluates.
func (p *Pass) findVerdict(backend netip.AddrPort) (*Verdict, error) {
	g := p.gate
	kernel, err := g.maps()
	if err != nil {
		return nil, err
	}
	flow, err := p.flowTo(kernel, backend)
	if err != nil {
		return nil, err
	}
	reader, canShare := kernel.(generationReader)
	if !canShare {
		return p.evaluate(kernel, flow)
	}

	// A change reaches an open connection within a tick, and a new one at once.
	at := stamp{p.epoch, g.generation.Load()}
	if !p.evaluated {
		if at.generation, err = reader.Generation(); err != nil {
			return nil, err
		}
		g.generation.Store(at.generation)
	}

	ofPod := !p.at.IsValid() && !p.OfNode
	if ofPod && g.shared.get(at, podKey(flow.Pod)) != nil {
		return allowAll, nil
	}
	if v := g.shared.get(at, flowKey(flow)); v != nil {
		return v, nil
	}

	v, err := p.evaluate(kernel, flow)
	switch {
	case err != nil:
		return nil, err
	case ofPod && v.sets[0] == noRules && v.sets[1] == noRules:
		g.shared.put(at, podKey(flow.Pod), allowAll)
		return allowAll, nil
	case !v.dependsOnNames():
		v.answers = new(recentAnswers)
		g.shared.put(at, flowKey(flow), v)
	}
	return v, nil
}

// flowTo describes the connection. A redirected one is read each time, because the datapath
// updates its peer's identity.
func (p *Pass) flowTo(kernel Kernel, backend netip.AddrPort) (policy.Flow, error) {
	if p.at.IsValid() {
		return kernel.Detour(p.from, p.at, p.protocol)
	}

	flow := policy.Flow{
		Direction: policy.Egress, Pod: p.from.Addr(), Peer: backend.Addr(), Protocol: p.protocol, Port: backend.Port(),
	}
	if p.OfNode {
		flow.PodIdentity = identity.Host
	}
	return flow, nil
}

func (p *Pass) evaluate(kernel Kernel, flow policy.Flow) (*Verdict, error) {
	v := &Verdict{Flow: flow, gate: p.gate, kernel: kernel}
	s, err := kernel.Standing(&v.Flow)
	if err != nil {
		return nil, err
	}

	if !p.at.IsValid() { // A primary CNI plugin sees the Service's address, but not the backend.
		s.Peers = append(s.Peers, policy.CarriedPeer)
	}

	enforced, err := p.gate.set(s.Set)
	if err != nil {
		return nil, err
	}

	audited, err := p.gate.set(s.Audited)
	if err != nil {
		audited = noRules // An audited policy must not affect traffic.
	}

	v.sets = []*policy.Set{enforced, audited}
	v.enforced = enforced.Permit(v.Direction, &s, v.Protocol, v.Port)
	v.audited = audited.Permit(v.Direction, &s, v.Protocol, v.Port)
	return v, nil
}

// Allows reports whether r may go to backend. If r is nil, it checks the
// connection instead.
func (p *Pass) Allows(backend netip.AddrPort, r policy.Request) bool {
	v := p.Verdict(backend)
	if v == allowAll {
		return true
	}
	allowed, audited := v.decide(&policy.Said{Request: r, ServerName: p.ServerName, TLS: p.TLS})
	if allowed {
		p.noteAudit(r, audited)
	}
	return allowed
}

// Refused records that traffic to backend was denied.
func (p *Pass) Refused(backend netip.AddrPort) {
	p.Verdict(backend).Refused()
	p.noteDenial(backend)
}

// Allows reports whether policy allows the traffic. It also counts traffic that
// a policy in audit mode would deny.
func (v *Verdict) Allows(traffic *policy.Said) bool {
	allowed, _ := v.decide(traffic)
	return allowed
}

func (v *Verdict) decide(traffic *policy.Said) (allowed, audited bool) {
	allowed = v.enforced.Allows(traffic)
	audited = allowed && v.WouldDeny(traffic)
	if audited {
		v.count(policy.WouldRefuse)
	}
	return allowed, audited
}

// WouldDeny reports whether the traffic would be denied if the policies in
// audit mode were enforced.
func (v *Verdict) WouldDeny(traffic *policy.Said) bool {
	// If they were enforced, the proxy would terminate TLS and rewrite requests.
	enforcing := *traffic
	enforcing.Rewrites = true
	if traffic.Stage == policy.Untouched && traffic.Request == nil &&
		traffic.ServerName != "" {
		enforcing.Stage = policy.Hello
	}
	return !v.audited.Allows(&enforcing)
}

// Refused records a denial.
func (v *Verdict) Refused() { v.count(policy.Refused) }

func (v *Verdict) count(how policy.Denial) {
	if v.kernel != nil {
		_ = v.kernel.Deny(v.Flow, how) // A failure loses only a counter increment.
	}
}

// DNS reports whether the connection is to a DNS server.
func (v *Verdict) DNS() bool { return v.enforced.DNS || v.audited.DNS }

// Narrowed reports whether the decision depends on L7 content.
func (v *Verdict) Narrowed() bool { return len(v.enforced.Only)+len(v.audited.Only) > 0 }

// HasServerNames reports whether any of the pod's rules matches on SNI.
func (v *Verdict) HasServerNames() bool {
	return slices.ContainsFunc(v.sets, func(s *policy.Set) bool {
		return slices.ContainsFunc(s.Matches, func(m policy.Match) bool {
			return m.L7 != nil && (len(m.L7.ServerNames) > 0 || (m.L7.Inspection != nil && m.L7.Inspection.Terminates()))
		})
	})
}

// Admit temporarily allows the pod to reach addresses, to the extent that its
// FQDN rules allow name.
func (v *Verdict) Admit(name string, addresses []netip.Addr, ttl time.Duration) error {
	if v.answers == nil {
		return v.admit(name, addresses, ttl)
	}
	if v.answers.has(name, addresses) {
		return nil
	}

	err := v.admit(name, addresses, ttl)
	if err == nil {
		v.answers.add(name, addresses)
	}
	return err
}

func (v *Verdict) admit(name string, addresses []netip.Addr, ttl time.Duration) (err error) {
	sets := v.sets
	if cache, ok := v.kernel.(answerCache); ok && v.enforced.DNS && len(addresses) > 0 {
		// The agent changes a pod's sets and then reads the cache. With the opposite
		// order here, one of the two matches this answer against the new rules.
		err = cache.RecordAnswer(v.Pod, name, addresses, ttl)
		sets = v.withCurrentSets()
	}

	var peers []policy.ID
	for _, set := range sets {
		for id, pattern := range set.Names {
			// If only an audited rule redirected the query, it must not open
			// addresses for the enforced set's names.
			if pattern.Matches(name) && (v.enforced.DNS || v.sets[0].Names[id] == "") {
				peers = append(peers, id)
			}
		}
	}

	if len(peers) == 0 {
		return err
	}

	for _, a := range addresses {
		err = errors.Join(err, v.kernel.Admit(v.Pod, a, peers, ttl))
	}
	return err
}

// withCurrentSets returns the verdict's sets and any that have replaced them.
func (v *Verdict) withCurrentSets() []*policy.Set {
	sets := slices.Clip(v.sets)
	now, err := v.currentSets()
	if err != nil {
		return sets
	}

	for i, id := range []policy.ID{now.Set, now.Audited} {
		if id == v.sets[i].ID {
			continue
		}
		if set, err := v.gate.set(id); err == nil {
			sets = append(sets, set)
		}
	}
	return sets
}

func (v *Verdict) currentSets() (policy.Standing, error) {
	if kernel, ok := v.kernel.(setReader); ok {
		return kernel.SetsOf(v.Pod)
	}
	flow := v.Flow
	return v.kernel.Standing(&flow)
}
