package suggest

import (
	"fmt"
	"strings"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/policy"
)

// peerKind is how policies see an end of a connection. Rules are written in this
// order.
type peerKind uint8

const (
	kindPods peerKind = iota
	// kindService is a Service whose backend the record does not show.
	kindService
	kindGateway
	kindAPIServer
	kindHost
	kindRemoteNode
	kindName
	kindWorld
	kindUnknown
)

// isMachine reports whether the kind is a node or the API server.
func (k peerKind) isMachine() bool { return k == kindHost || k == kindRemoteNode || k == kindAPIServer }

// entities has Cilium's names for the kinds that have one.
var entities = map[peerKind]string{
	kindGateway: "ingress", kindAPIServer: "kube-apiserver", kindHost: "host", kindRemoteNode: "remote-node",
	kindWorld: "world",
}

var apiService = lb.Name{Namespace: "default", Name: "kubernetes"}

// peer is one end of an edge.
type peer struct {
	kind peerKind
	pods *podSet
	// selector replaces pods once all records are known.
	selector *selector
	service  lb.Name
	// imported names the ServiceImport of service once all records are known. Rules
	// keep the derived name, which toServices matches.
	imported string
	name     string
	// ipv6 is the family of kindWorld.
	ipv6 bool
}

func (p peer) String() string {
	switch p.kind {
	case kindPods:
		return p.selector.String()
	case kindService:
		return "Service " + p.service.Namespace + "/" + lb.ShownName(p.service, p.imported).Name
	case kindName:
		return p.name
	case kindUnknown:
		return "an unidentified pod"
	}
	return entities[p.kind]
}

// port is what a rule matches besides the peer. The zero value is any port.
type port struct {
	protocol string
	number   uint16 // or the ICMP type
}

func (p port) icmp() bool { return strings.HasPrefix(p.protocol, "ICMP") }

func (p port) String() string {
	switch {
	case p.protocol == "":
		return "other protocols"
	case p.icmp():
		return fmt.Sprintf("%s type %d", p.protocol, p.number)
	}
	return fmt.Sprintf("%d/%s", p.number, p.protocol)
}

// portOf returns a record's port. It reports false for ICMP errors, which need no
// rule, and for dropped frames that are not IP.
func portOf(r *flow.Record) (port, bool) {
	switch r.Protocol {
	case "TCP", "UDP", "SCTP":
		return port{r.Protocol, r.Destination.Port}, true
	case "ICMPv4", "ICMPv6":
		if r.ICMP == nil {
			return port{}, false
		}
		return icmpPort(r.Protocol, r.ICMP.Type)
	}
	return port{}, r.Kind != flow.KindDrop
}

func icmpPort(protocol string, kind uint8) (port, bool) {
	// The source of a flow that began with an echo reply has sent the request.
	switch v4 := protocol == "ICMPv4"; {
	case v4 && kind == 0:
		kind = 8
	case !v4 && kind == 129:
		kind = 128
	case v4 && (kind == 3 || kind == 4 || kind == 5 || kind == 11 || kind == 12), !v4 && kind < 128:
		return port{}, false
	}
	return port{protocol, uint16(kind)}, true
}

// whoOf tolerates decoded records, in which an empty Who is nil.
func whoOf(e flow.End) *flow.Who {
	if e.Who == nil {
		return &flow.Who{}
	}
	return e.Who
}

func isPod(who *flow.Who) bool {
	return who.Namespace != "" && who.WorkloadKind != flow.ServiceKind && who.WorkloadKind != flow.ClusterIPKind
}

// peerAt returns the source or the destination of a record, as the policies of the
// pod at its other end see it.
func (c *Collector) peerAt(r *flow.Record, at flow.Direction) peer {
	end := r.Source
	other := r.Destination
	if at == flow.Ingress {
		end, other = other, end
	}
	who := whoOf(end)
	if isPod(who) {
		if pods := c.podSetOf(who); pods != nil {
			return peer{kind: kindPods, pods: pods}
		}
		return peer{kind: kindUnknown}
	}
	if at == flow.Ingress {
		if name, ok := c.serviceAt(end); ok {
			return peer{kind: kindService, service: name}
		}
		if r.Service != nil && r.Service.Name == apiService {
			return peer{kind: kindAPIServer}
		}
	}
	switch end.Identity {
	case identity.Ingress:
		return peer{kind: kindGateway}
	case identity.World:
		// A peer cluster omits an external address, but not the pod's.
		return peer{kind: kindWorld, ipv6: end.IP.Unmap().Is6() || (!end.IP.IsValid() && other.IP.Is6())}
	case identity.Host, identity.RemoteNode:
		// The identity is relative to the recording node, which may be the other one.
		own := end.Identity == identity.Host && r.Direction != at
		if pod := whoOf(other); who.Node != "" && pod.Node != "" {
			own = who.Cluster == pod.Cluster && who.Node == pod.Node
		}
		if own {
			return peer{kind: kindHost}
		}
		return peer{kind: kindRemoteNode}
	}
	return peer{kind: kindUnknown}
}

// serviceAt returns the Service whose own address a destination is.
func (c *Collector) serviceAt(end flow.End) (lb.Name, bool) {
	if who := whoOf(end); who.WorkloadKind == flow.ServiceKind || who.WorkloadKind == flow.ClusterIPKind {
		return lb.Name{Namespace: who.Namespace, Name: strings.TrimSuffix(who.Workload, ".svc")}, true
	}
	name, ok := c.o.ClusterIPs[end.IP]
	return name, ok && end.Identity == identity.World
}

// validNames returns the DNS names of an end that a toFQDNs rule can match exactly.
// A pod can look up any bytes, including a wildcard.
func validNames(end flow.End) (names []string) {
	for _, text := range whoOf(end).Names {
		if name, err := policy.ParsePattern(text); err == nil && !strings.Contains(text, "*") {
			names = append(names, string(name))
		}
	}
	return names
}
