package datapath

import (
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"causeway/identity"
)

// measured is a table with any keys and values.
type measured interface {
	usage() (Usage, error)
	counters() (writes, lost uint64)
}

// absent stands for a policy map on a node without policies.
type absent struct{}

func (absent) usage() (Usage, error)           { return Usage{}, nil }
func (absent) counters() (writes, lost uint64) { return 0, 0 }

// tableGauge measures a map that only this process writes.
func tableGauge(resource, pin string, t func() measured) *gauge {
	return &gauge{
		resource: resource, pin: pin, count: func() (Usage, error) { return t().usage() },
		writes: func() uint64 { n, _ := t().counters(); return n },
		lost:   func() uint64 { _, n := t().counters(); return n },
	}
}

// shared marks a map that programs or proxies write too.
func (g *gauge) shared() *gauge {
	g.writes = nil
	return g
}

func (d *Datapath) gauges(pods func() []identity.Endpoint) []*gauge {
	m := d.Maps
	of := func(resource, pin string, t measured) *gauge {
		return tableGauge(resource, pin, func() measured { return t })
	}
	return append(d.policies.gauges(),
		of("pod-ips", bpfMapEndpoints, &m.endpoints),
		of("host-ips", bpfMapOwnAddresses, &m.ownAddresses),
		of("nodes", bpfMapNodes, &m.nodes),
		of("nodes", bpfMapAliases, &m.aliases),
		of("nodes", bpfMapNodeActivity, &m.activity).shared(),
		of("alias-ranges", bpfMapAliasRanges, &m.ranges),
		of("l7-frontends", l7AddressesMap, &m.l7Addresses),
		of("l7-frontends", l7TargetsMap, &m.l7Targets),
		of("maglev-pages", maglevMap, &m.maglev),
		of("source-ranges", bpfMapSources, &m.sources),
		of("gateway-addresses", gatewayIPsMap, &m.gatewayIPs),
		of("gateway-addresses", bpfMapGatewayAnnounced, &m.announced),
		of("gateway-ports", gatewayPortsMap, &m.gatewayPorts),
		of("peer-exports", exportsMap, &d.scopes.exports),
		of("flow-summaries", bpfMapFlows, &m.flows).shared(),
		of("policy-history", bpfMapSightings, &m.sightings).shared(),
		&gauge{resource: "affinity-sessions", pin: sessionsMap, count: d.sweepSessions},
		&gauge{
			resource: "learned-addresses", pin: bpfMapLearned, count: m.learned.usage,
			lost: m.lossCounter(bpfMapLossLOSS_LEARNED),
		},
		&gauge{
			resource: "udp-sockets", pin: bpfMapUdpPeers,
			count: func() (Usage, error) { return d.udpUsage(pods) },
			lost:  m.lossCounter(bpfMapLossLOSS_UDP_PEERS),
		},
		&gauge{
			resource: "flow-connections", pin: bpfMapFlowTable, lost: d.tracker.evicted.Load,
			count: func() (Usage, error) {
				return Usage{Used: int(d.tracker.open.Load()), Capacity: d.tracker.capacity}, nil
			},
		},
	)
}

func (p *Policies) gauges() []*gauge {
	of := func(resource, pin string, t func(*PolicyView) measured) *gauge {
		return tableGauge(resource, pin, func() measured {
			if v := p.View(); v != nil {
				return t(v)
			}
			return absent{}
		})
	}
	return []*gauge{
		of("pod-ips", bpfMapPolicySockets, func(*PolicyView) measured { return &p.sockets }), // two per chained pod
		of("policy-rules", judgeMapPolicyRules, func(v *PolicyView) measured { return &v.rules }),
		of("policy-matches", judgeMapPolicyClasses, func(v *PolicyView) measured { return &v.classes }),
		of("policy-identities", judgeMapPolicyPeers, func(v *PolicyView) measured { return &v.peers }),
		of("policy-cidrs", judgeMapPolicyRanges, func(v *PolicyView) measured { return &v.ranges }),
		of("policy-cidrs", judgeMapPolicyPodCidrs, func(v *PolicyView) measured { return &v.podCIDRs }),
		of("policy-node-ips", judgeMapPolicyNodes, func(v *PolicyView) measured { return &v.nodeAddresses }),
		of("policy-denials", judgeMapPolicyDenials, func(v *PolicyView) measured { return &v.denials }).shared(),
		of("fqdn-addresses", namedMap, func(v *PolicyView) measured { return &v.named }).shared(),
		of("dns-answers", answersMap, func(v *PolicyView) measured { return &v.answers }).shared(),
	}
}

// lossCounter reads a counter of bpf/lib/map_losses.h.
func (m *Maps) lossCounter(loss bpfMapLoss) func() uint64 {
	return func() (sum uint64) {
		var perCPU []uint64
		_ = m.losses.Lookup(uint32(loss), &perCPU) // It fails only after Close.
		for _, n := range perCPU {
			sum += n
		}
		return sum
	}
}

func (d *Datapath) udpUsage(pods func() []identity.Endpoint) (Usage, error) {
	u, err := (&table[uint64, bpfUdpPeer]{m: d.udpPeers}).usage()
	// Naming a pod takes a visit to each network namespace, so it has to matter.
	heaviest := uint64(0)
	most := u.Capacity / 64
	for namespace, share := range d.udpShares.scan(&err) {
		if int(share.Peers) > most {
			heaviest = namespace
			most = int(share.Peers)
		}
	}

	if heaviest != 0 {
		u.Heaviest = d.namespaceOwner(heaviest, pods())
		u.HeaviestUsed = most
	}
	return u, err
}

// namespaceOwner returns an IP of the node or pod that has a network namespace, if any.
func (d *Datapath) namespaceOwner(cookie uint64, pods []identity.Endpoint) netip.Addr {
	if own, _ := namespaceCookie(); own == cookie {
		return d.node
	}
	for _, pod := range pods {
		if its, _ := podCookie(pod); its == cookie { // An error means that the pod is gone.
			return pod.Address
		}
	}
	return netip.Addr{}
}

// sweepSessions counts the sessions, and removes the expired ones. Those would
// displace the sessions of Services with a longer timeout.
func (d *Datapath) sweepSessions() (u Usage, err error) {
	sessions := table[bpfSessionKey, bpfSession]{m: d.lazy[sessionsMap]}
	u.Capacity = usableEntries(int(sessions.m.MaxEntries()), onlineCPUs())
	if u.Capacity == 0 {
		return u, nil
	}

	var now unix.Timespec // taken first, so that a newer Service's sessions have not expired
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return u, err
	}

	timeouts := map[uint32]time.Duration{}
	d.balancer.mu.Lock()
	for _, f := range d.balancer.frontends {
		if f.SessionSeconds > 0 {
			timeouts[f.Service] = max(timeouts[f.Service], time.Duration(f.SessionSeconds)*time.Second)
		}
	}
	d.balancer.mu.Unlock()

	for key, session := range sessions.scan(&err) {
		expired := func(s bpfSession) bool {
			return time.Duration(now.Nano()-int64(s.Used)) > timeouts[key.Service]
		}
		if !expired(session) {
			u.Used++
		} else if _, failed := removeIf(&sessions, key, expired); failed != nil {
			return u, errors.Join(err, failed)
		}
	}
	return u, err
}
