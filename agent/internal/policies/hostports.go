package policies

import (
	"net/netip"
	"slices"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/policy"
)

// Only a pod's own node has its host ports in its tables, so that node's report
// lists them for the others' explain.

// hostPortPrefix begins the name of the service that package pods gives a pod with host ports.
const hostPortPrefix = "host-ports."

// maxHostPorts bounds the size of a node's report.
const maxHostPorts = 256

type hostPort struct {
	At       netip.AddrPort `json:"at"`
	Protocol l4.Protocol    `json:"protocol"`
	Pod      netip.AddrPort `json:"pod"`
}

// hostPorts returns the host ports that this node serves, in a stable order.
func (p *Policies) hostPorts() (all []hostPort) {
	if p.cfg.Node.Chained && p.cfg.RunningPods != nil {
		return p.mappedHostPorts()
	}

	v := p.cfg.view()
	for pod := range withPrefix(v, v.Endpoints, "") {
		service := lb.Name{Namespace: pod.Namespace, Name: hostPortPrefix + pod.Name}
		for _, row := range v.FrontendsOf(v.read, service) {
			f := &row.Object
			if targets := v.targets(f.ServicePort, v.node); f.Outside && len(targets) > 0 {
				all = append(all, hostPort{netip.AddrPortFrom(f.Address, f.Port), f.Protocol, targets[0]})
			}
		}
	}
	return all[:min(len(all), maxHostPorts)]
}

// hostPortAt returns the pod behind a host port that this node's tables lack.
func (e *explainer) hostPortAt(to namedEnd, q api.PolicyQuestion) (pod netip.AddrPort, ok bool) {
	if to.Kind != policy.RemoteNode || to.node.Cluster != e.cluster || (to.node == e.self() && !e.cfg.Node.Chained) {
		return pod, false
	}

	ports := e.nodeReports()[to.node.Node].HostPorts
	i := slices.IndexFunc(ports, func(p hostPort) bool {
		return p.At == netip.AddrPortFrom(to.Address, q.Port) && string(p.Protocol) == q.Protocol
	})
	if i < 0 {
		return pod, false
	}
	return ports[i].Pod, true
}

// toHostPort follows a connection to such a port. In cni mode, the node's own clients are translated
// at the socket.
func (e *explainer) toHostPort(tr trace, pod netip.AddrPort, to, owner namedEnd) (all []trace, err error) {
	if tr.from.node != owner.node || e.cfg.Node.Chained {
		if tr, err = e.received(tr, to, owner); err != nil {
			return nil, err
		}
		tr.leg.Relay, tr.leg.Translated = owner.node.String(), e.cfg.Node.Chained && !e.bypassesCilium(tr.from, owner)
	}

	tr = tr.withStep("it is a host port of node %s", owner.node.Node)
	return []trace{tr.deliveredTo(e.endAt(pod.Addr()), pod.Port())}, nil
}
