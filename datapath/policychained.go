package datapath

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"causeway/identity"
	"causeway/policy"
)

// PolicyScope lists, by policy.Direction, where a subject's rule sets apply to
// all traffic in chained mode. Elsewhere they apply only between clusters.
type PolicyScope struct {
	Enforced, Audited [2]bool
	// Tunneled means that the pod has an [AuthRole].
	Tunneled bool
	// DeniesClients means that there is an ingress deny rule. The rules then see any client behind
	// a masqueraded connection, and not only a peer's pod.
	DeniesClients bool
}

// bits returns subject.scope; see bpf/lib/policy_scope.h.
func (s PolicyScope) bits() (bits uint32) {
	for d := range s.Enforced {
		if s.Enforced[d] {
			bits |= 1 << d
		}
		if s.Audited[d] {
			bits |= 4 << d
		}
	}
	if s.DeniesClients {
		bits |= 64
	}
	return bits
}

// needsBackends reports whether the subject's rules must see backend addresses
// instead of cluster IPs. A node's ingress rules do, because its own pods could
// otherwise reach it through a Service. So must the choice of the tunnel.
//
// A connection that still uses kube-proxy, such as one that is older than the policy, passes
// only if the Service has at most 32 backends and all are allowed without L7 rules.
func (s Subject) needsBackends() bool {
	d := policy.Egress
	if s.IfIndex == NodeLink {
		d = policy.Ingress
	}
	return s.Scope.Enforced[d] || s.Scope.Audited[d] || s.Scope.Tunneled
}

// Origins says whose masqueraded connections the policies must recognize; see
// bpf/lib/origins.h. The nodes of a cluster derive it from the same policies.
// Each masqueraded SYN, SYN-ACK and datagram then makes a round trip through the tunnel, as do
// datagrams that an egress deny rule may stop at another node's port. The server's process
// sees the same IP either way. If only a datagram's headers take the tunnel, a denied one
// arrives if it overtakes them, or if only an egress rule denies it.
//
// At another node's port, that node names the backend in its reply, which the client's node
// drops if it is denied. A UDP flow repeats the round trip each second until the backend
// replies, and one that is older than the rule ends with the next reply. With l7-external, the
// backend is named only if the Service has no routes inside the mesh and fewer than 32
// backends, all with one identity.
type Origins struct {
	Peers, OwnPods, Outsiders bool
	// ByQuestion and Denials apply in every mode; see [Policies.PutAskedNodes].
	ByQuestion bool
	Denials    identity.PodDenials
}

// PutOrigins may be called without Open.
//
// Two cases fail closed. A peer's pod that another cluster forwards is unknown if this cluster
// does not know it at the same IP, or if it comes through l7-external. And a client's address
// is unknown if the first IPv6 packet, other than a fragment, is within 14 bytes of the pod
// MTU, or 20 in either family for a pod at a load balancer IP. That is never a SYN.
func (p *Policies) PutOrigins(needed Origins) error {
	bits := withBit(0, uint64(bpfOriginNeedORIGINS_OF_PEERS), needed.Peers)
	bits = withBit(bits, uint64(bpfOriginNeedORIGINS_OF_OWN_PODS), needed.OwnPods)
	bits = withBit(bits, uint64(bpfOriginNeedORIGINS_OF_OUTSIDERS), needed.Outsiders)
	bits = withBit(bits, uint64(bpfOriginNeedORIGINS_BY_QUESTION), needed.ByQuestion)
	bits = withBit(bits, uint64(bpfOriginNeedORIGINS_DENY_CLIENTS), needed.Denials.Ingress)
	bits = withBit(bits, uint64(bpfOriginNeedORIGINS_DENY_BACKENDS), needed.Denials.Egress)
	return p.d.settings.put(uint32(bpfSettingSETTING_ORIGINS), uint32(bits))
}

// Denials returns the last Origins.Denials, which may be the previous agent's. It may be called without Open.
func (p *Policies) Denials() identity.PodDenials {
	bits, _, _ := p.d.settings.get(uint32(bpfSettingSETTING_ORIGINS)) // An array has all its keys.
	return identity.PodDenials{
		Ingress: bits&uint32(bpfOriginNeedORIGINS_DENY_CLIENTS) != 0,
		Egress:  bits&uint32(bpfOriginNeedORIGINS_DENY_BACKENDS) != 0,
	}
}

// NeedsFrontends reports whether any subject relies on frontends that are
// lb.Frontend.PolicyOnly. It may be called without Open.
func (p *Policies) NeedsFrontends() bool { return len(p.cookies) > 0 }

// translateSockets updates a subject's entry in bpf/lib/policy_sockets.h.
func (p *Policies) translateSockets(s Subject) (err error) {
	link := uint32(s.IfIndex)
	if !s.needsBackends() {
		return p.releaseSockets(link)
	}

	if link != NodeLink {
		if err := p.sockets.put(linkAsNamespace(link), link); err != nil {
			return err
		}
	}

	cookie, done := p.cookies[link]
	if done {
		return nil
	}

	if link != NodeLink { // The node's entry is 0, for all namespaces.
		if cookie, err = podCookie(s.Endpoint); err != nil {
			p.d.log.Debug("pod's packets are translated instead of its sockets", "endpoint", s.ID(), "error", err)
			cookie = linkAsNamespace(link)
		}
	}

	if err := p.sockets.put(cookie, link); err != nil {
		return err
	}
	p.cookies[link] = cookie
	return nil
}

func (p *Policies) releaseSockets(link uint32) error {
	cookie, ok := p.cookies[link]
	if !ok {
		return nil
	}
	delete(p.cookies, link)
	return errors.Join(p.sockets.del(cookie), p.sockets.del(linkAsNamespace(link)))
}

// linkAsNamespace is LINK_AS_NAMESPACE of bpf/lib/policy_sockets.h.
func linkAsNamespace(link uint32) uint64 { return ^uint64(link) }

// podCookie returns the cookie of a pod's network namespace.
func podCookie(ep identity.Endpoint) (cookie uint64, err error) {
	err = inEndpoint(ep, func(int) (err error) {
		cookie, err = namespaceCookie()
		return err
	})
	return cookie, err
}

// inEndpoint runs do in a pod's network namespace, with the index of its end of the veth.
func inEndpoint(ep identity.Endpoint, do func(ifindex int) error) error {
	veth, err := netlink.LinkByIndex(ep.IfIndex)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", ep.HostLink, err)
	}

	path := ep.NetNS
	if !peerInNamespace(veth, path) { // A path below /proc is only valid while its process runs.
		found, err := FindPods(ep.Addresses())
		path = found[ep.Address].NetNS
		if path == "" {
			return errors.Join(fmt.Errorf("network namespace %s no longer exists", ep.NetNS), err)
		}
	}

	ns, err := netns.GetFromPath(path)
	if err != nil {
		return fmt.Errorf("open network namespace %s: %w", path, err)
	}
	defer ns.Close()
	return inNamespace(ns, func() error { return do(veth.Attrs().ParentIndex) })
}

// HasCiliumInterface reports whether the node has the interface that Cilium's
// agent creates. It outlives Cilium until the node reboots.
func (p *Policies) HasCiliumInterface() bool {
	_, err := netlink.LinkByName("cilium_host")
	return err == nil
}
