package suggest

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"math"
	"net/netip"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/observe/flow"
)

const (
	// maxUnconfirmed bounds the edges that are not known to work, of which a port
	// scan makes any number.
	maxUnconfirmed = 20_000
	// maxSockets is the number of client sockets that an edge samples.
	maxSockets = 16
	// maxServices bounds the Services that an edge remembers.
	maxServices = 16
)

type edgeKey struct {
	from, to peer
	port     port
}

// edge is all traffic from one peer to a port of another.
type edge struct {
	evidence evidence
	// reason is that of a drop.
	reason string
	// wanted has the addresses of an end that is not a pod, for the traffic to
	// allow. tried has some of the rest.
	wanted, tried []netip.Addr
	// hidden means that policies cannot match some external client's address.
	hidden bool
	// names are some DNS names of wanted, if the rule cannot use them.
	names []string
	// services were dialed to reach the destination.
	services []lb.Name
	// sockets samples the clients' sockets, by hash. It relates a connection to a
	// cluster IP to the same connection as its backend saw it.
	sockets []uint32
	// sourcePort is that of all records, or 0 if they differ.
	sourcePort uint16
}

func (c *Collector) addRecord(r *flow.Record) {
	source := whoOf(r.Source)
	destination := whoOf(r.Destination)
	fromSubject := c.isSubject(source) && !viaGateway(r)
	toSubject := c.isSubject(destination)
	port, ok := portOf(r)
	if !ok || (!fromSubject && !toSubject) {
		return
	}
	if fromSubject {
		c.coverage.observe(source.Cluster, r)
	}
	if toSubject {
		c.coverage.observe(destination.Cluster, r)
	}
	found := evidenceOf(r)
	if found == 0 {
		return
	}
	if s := r.Service; s != nil && s.Import != "" {
		if c.imports == nil {
			c.imports = map[lb.Name]string{}
		}
		c.imports[s.Name] = s.Import
	}
	key := edgeKey{c.peerAt(r, flow.Egress), c.peerAt(r, flow.Ingress), port}
	if viaGateway(r) {
		key.from = peer{kind: kindGateway}
	}
	if (fromSubject && key.from.kind == kindUnknown) || (toSubject && key.to.kind == kindUnknown) {
		c.unidentified = true
	}
	if key.from.pods != nil && key.to.pods != nil && key.from.pods.key == key.to.pods.key {
		key.to.pods = key.from.pods // Both may be new.
	}
	names := validNames(r.Destination)
	if key.to.kind != kindWorld || len(names) == 0 || !c.cilium() {
		c.addToEdge(key, r, found)
		return
	}
	// The pod has resolved each of them to the address, and may have dialed any.
	for _, name := range names {
		key.to = peer{kind: kindName, name: name}
		c.addToEdge(key, r, found)
	}
}

func (c *Collector) isSubject(who *flow.Who) bool {
	return isPod(who) && who.Namespace == c.o.Namespace && who.Cluster != "" &&
		(c.o.Cluster == "" || who.Cluster == c.o.Cluster)
}

func (c *Collector) addToEdge(key edgeKey, r *flow.Record, found evidence) {
	e := c.edges[key]
	if e == nil {
		if !found.has(worked) && c.unconfirmed >= maxUnconfirmed {
			c.truncated = true
			return
		}
		e = &edge{sourcePort: r.Source.Port}
		c.edges[key] = e
		c.unconfirmed++
	}
	if found.has(worked) && !e.evidence.has(worked) {
		c.unconfirmed--
	}
	e.evidence |= found
	c.remember(key.from.pods, r.Source)
	c.remember(key.to.pods, r.Destination)
	if found.has(dropped) {
		e.reason = max(e.reason, cmp.Or(r.Reason, string(r.Failure())))
	}
	if e.sourcePort != r.Source.Port {
		e.sourcePort = 0
	}
	if found.has(worked | sent) {
		e.sockets = keepLowest(e.sockets, socketHash(r.Source), maxSockets, cmp.Compare)
		if r.Service != nil {
			e.services = keepLowest(e.services, r.Service.Name, maxServices, compareNames)
		}
	}
	if key.from.kind != kindPods {
		c.addAddress(e, key.from.kind, r.Source, found)
	} else {
		c.addAddress(e, key.to.kind, r.Destination, found)
	}
}

// remember stores a set of pods, and the controller of one.
func (c *Collector) remember(pods *podSet, end flow.End) {
	if pods == nil {
		return
	}
	c.pods[pods.key] = pods
	if who := whoOf(end); who.WorkloadKind != "" {
		pods.owners = keepLowest(pods.owners, who.WorkloadKind+"/"+who.Workload, maxListed+1, strings.Compare)
	}
}

// addAddress notes the address of an end that rules may match by CIDR.
func (c *Collector) addAddress(e *edge, kind peerKind, end flow.End, found evidence) {
	limit := c.o.MaxAddresses + 1
	if kind.isMachine() {
		limit = math.MaxInt // The mesh bounds them.
	} else if kind != kindWorld {
		return
	}
	address := end.IP.Unmap().WithZone("")
	// An external client that has a cluster appears with a node's address.
	hidden := !address.IsValid() || (kind == kindWorld && whoOf(end).Cluster != "")
	switch wanted := found.has(worked|sent) || c.allowsAnyway(found); {
	case hidden:
		e.hidden = e.hidden || wanted
	case wanted:
		e.wanted = keepLowest(e.wanted, address, limit, netip.Addr.Compare)
		for _, name := range validNames(end) {
			e.names = keepLowest(e.names, name, maxListed+1, strings.Compare)
		}
	case found.has(denied | dropped | refused | unanswered):
		e.tried = keepLowest(e.tried, address, c.o.MaxAddresses+maxListed+1, netip.Addr.Compare)
	}
}

// allowsAnyway reports whether the options allow traffic that did not work.
func (c *Collector) allowsAnyway(e evidence) bool {
	if e.has(denied) {
		return c.o.AllowDenied
	}
	return c.o.AllowFailed && e.has(refused|unanswered)
}

// allows reports whether an edge gets a rule.
func (c *Collector) allows(e evidence) bool {
	switch {
	case c.allowsAnyway(e):
		return true
	case e.has(balanced), e.has(deniedAtL7) && !e.has(served):
		return false // Only the proxy has accepted the connections.
	}
	// If edges were omitted, the denial of what was sent may have been among them.
	return e.has(worked) || (e.has(sent) && !e.has(denied|dropped) && !c.truncated)
}

func socketHash(end flow.End) uint32 {
	address := end.IP.As16()
	return crc32.ChecksumIEEE(binary.BigEndian.AppendUint16(address[:], end.Port))
}

func (e *edge) sharesSocket(other *edge) bool {
	return slices.ContainsFunc(e.sockets, func(hash uint32) bool { return slices.Contains(other.sockets, hash) })
}

func compareNames(a, b lb.Name) int {
	return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
}
