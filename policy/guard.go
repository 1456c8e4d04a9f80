package policy

import (
	"iter"
	"slices"
)

// Guard closes a port behind a Service that requires authentication. The port admits only the
// connections on which a proxy has checked that, the pod's own node, and Direct. The lists of
// a port's guards add up. See datapath/bpf/lib/policy_guards.h.
type Guard struct {
	Port Port
	// Direct are resolved peers. A block matches a packet's own source, and is meant for a proxy.
	Direct []Peer
}

// IsGuard reports whether the policy stands for the authentication of a Service.
func (p *Policy) IsGuard() bool { return p.Ref.Kind == KindService }

// Guards reports whether e is that of a guarded port.
func (e Effect) Guards() bool { return e.Flags&flagGuarded != 0 }

// Covers reports whether the guard applies to a port of a pod that its spec selects.
func (g *Guard) Covers(pod *End, protocol Protocol, port uint16) bool {
	return slices.ContainsFunc(g.Port.at(pod), func(p Port) bool { return p.has(protocol, port) })
}

// Refuses reports whether a guard denies a connection that no proxy has checked.
func Refuses(policies []*Policy, c *Connection) (v Verdict, refused bool) {
	if c.To.Kind != Pod || c.From.Kind == Host {
		return Verdict{}, false
	}

	listed := func(p Peer) bool { return p.Kind == Pod && !c.From.Claimed && p.Matches(&c.From) }
	for p, g := range guardsOf(policies, &c.To) {
		if !g.Covers(&c.To, c.Protocol, c.Port) {
			continue
		}
		if slices.ContainsFunc(g.Direct, listed) {
			return Verdict{}, false
		}
		if !refused {
			v = Verdict{Reason: Guarded, By: []Cited{{p, &Rule{Name: "directClients"}}}}
			refused = true
		}
	}
	return v, refused
}

func guardsOf(policies []*Policy, subject *End) iter.Seq2[*Policy, *Guard] {
	return func(yield func(*Policy, *Guard) bool) {
		for _, p := range policies {
			for _, spec := range p.Specs {
				if len(spec.Guards) == 0 || !spec.About(subject) {
					continue
				}
				for i := range spec.Guards {
					if !yield(p, &spec.Guards[i]) {
						return
					}
				}
			}
		}
	}
}

func (c *compiler) addGuards(policies []*Policy) {
	for _, g := range guardsOf(policies, c.subject) {
		ports := g.Port.at(c.subject)
		if len(ports) == 0 {
			continue
		}

		c.add(Match{Direction: Ingress, Ports: ports, Effect: Effect{Flags: flagGuarded}}, Peer{Any: true})
		c.add(Match{Direction: Ingress, Ports: ports, Effect: Effect{Flags: flagDirect}}, g.Direct...)
	}
}
