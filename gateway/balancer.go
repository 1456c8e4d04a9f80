package gateway

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/routing"
	"causeway/lb"
)

// maxAddresses is Gateway API's limit for status.addresses.
const maxAddresses = 16

// balancerRequest asks for the addresses and ports of a Gateway, a dedicated
// Ingress, or the Ingresses that share a load balancer.
type balancerRequest struct {
	// age has the ID of the [routing.Gateway] row, and decides port conflicts.
	age       age
	namespace string
	// owner makes Kubernetes delete the Service with it. It may be nil.
	owner    *metav1.OwnerReference
	settings balancerSettings
	// ports may request node ports.
	ports []routing.Port
	// addresses are the requested ones. With anyAddress, others are welcome too.
	addresses  []netip.Addr
	anyAddress bool
	// labels and annotations are added to the Service.
	labels, annotations map[string]string
	// serviceType and trafficPolicy override the Service's defaults.
	serviceType       corev1.ServiceType
	trafficPolicy     corev1.ServiceExternalTrafficPolicy
	clientCertificate routing.ID
}

// balancer is the outcome of a request.
type balancer struct {
	// addresses and hostnames are what a status shows.
	addresses []netip.Addr
	hostnames []string
	// problem is set until it serves at the addresses that were requested.
	problem *problem
	// unavailable says why a requested port is not served, by [portName].
	unavailable map[string]string
}

var (
	balancerRequests = newTopic[balancerRequest]("load balancer requests")
	// balancers has a value for each request, from stageListeners on.
	balancers = newTopic[balancer]("load balancers")
	// portClaims has the requests for a port, which is the part, on an address,
	// which is the ID's name, or on the nodes.
	portClaims = newTopic[age]("port claims")
	// nodeAddresses has each node's addresses, under the zero ID.
	nodeAddresses = newTopic[[]netip.Addr]("node addresses")
)

func portName(protocol lb.Protocol, number uint16) string {
	return strconv.Itoa(int(number)) + "/" + string(protocol)
}

// requestBalancer makes stageBalancers publish a [routing.Gateway] row, generate
// a Service, and report the outcome on [balancers].
func (r *run) requestBalancer(b balancerRequest) {
	balancerRequests.publish(r, b.age.id, "", b)
	for _, place := range r.places(&b) {
		for _, p := range b.ports {
			portClaims.publish(r, place, portName(p.Protocol, p.Number), b.age)
		}
	}
}

func (r *run) onNodes(b *balancerRequest) bool {
	if r.cfg.Standalone {
		return len(b.addresses) == 0
	}
	return b.settings.mode == Nodes
}

// places returns where a load balancer's ports may conflict with another's.
func (r *run) places(b *balancerRequest) (places []routing.ID) {
	if r.onNodes(b) {
		return []routing.ID{{Kind: "the nodes"}}
	}
	addresses := b.addresses
	if !r.cfg.Standalone {
		addresses = r.assignment(b).addresses
	}
	for _, a := range addresses {
		places = append(places, routing.ID{Kind: "address ", Name: a.String()})
	}
	return places
}

func provideBalancer(r *run, id routing.ID) {
	b, _ := balancerRequests.one(r, id, "")
	row := &routing.Gateway{
		ID: id, OnNodes: r.onNodes(&b), ClientCertificate: b.clientCertificate,
		ProxyProtocol: b.settings.proxyProtocol, TrustedProxies: b.settings.trustedProxies,
		TrustedHops: b.settings.trustedHops, SourceRanges: b.settings.sourceRanges,
	}
	var out balancer
	var assigned assignment
	if !r.cfg.Standalone {
		assigned = r.assignment(&b)
	}
	places := r.places(&b)
	for _, p := range b.ports {
		name := portName(p.Protocol, p.Number)
		if why := r.portConflict(&b, places, p); why != "" {
			if out.unavailable == nil {
				out.unavailable = map[string]string{}
			}
			out.unavailable[name] = why
			continue
		}
		p.NodePort = assigned.nodePorts[name]
		row.Ports = append(row.Ports, p)
	}
	switch {
	case row.OnNodes:
		out.addresses, out.problem = r.addressesOnNodes(&b)
	case r.cfg.Standalone:
		row.Addresses, out.addresses = b.addresses, b.addresses
		rows.publish(r, id, string(routing.Announcements), routing.Change{Announcement: &routing.Announcement{ID: id, Addresses: b.addresses}})
	case b.serviceType == corev1.ServiceTypeNodePort:
		out.addresses, out.problem = r.addressesOnNodes(&b)
	case b.serviceType == corev1.ServiceTypeClusterIP:
		out.addresses = assigned.clusterIPs
	default:
		// Only what a load balancer assigned is served, whatever was requested.
		row.Addresses = assigned.delivered
		out.addresses, out.hostnames, out.problem = r.assignedAddresses(&b, assigned)
	}
	if !r.cfg.Standalone {
		row.Addresses, row.ClusterIPs = slices.Concat(row.Addresses, assigned.clusterIPs), assigned.clusterIPs
		if p := r.generateService(&b); p != nil {
			out.problem = p
		}
	}
	if err := r.row(routing.Change{Gateway: row}); err != nil {
		out.problem = problemf(gatewayv1.GatewayReasonInvalid, "%v", err)
	}
	balancers.publish(r, id, "", out)
}

// portConflict returns why a port cannot be served, or "".
func (r *run) portConflict(b *balancerRequest, places []routing.ID, p routing.Port) string {
	name := portName(p.Protocol, p.Number)
	if user := reservedPort(p, r.cfg.Standalone); user != "" && r.onNodes(b) {
		return fmt.Sprintf("port %s on the nodes is reserved for %s: choose another", name, user)
	}
	for _, place := range places {
		if first := slices.MinFunc(append(portClaims.all(r, place, name), b.age), age.compare); first != b.age {
			return fmt.Sprintf("port %s on %s%s is in use by %s, which is older: choose another", name, place.Kind, place.Name, first.id)
		}
	}
	return ""
}

// reservedPort returns what uses a port on nodes by default, or "". A listener
// would take that traffic away, and could cut the node off.
func reservedPort(p routing.Port, standalone bool) string {
	n, tcp := p.Number, p.Protocol == lb.TCP
	switch {
	case tcp && n == 22:
		return "SSH"
	case tcp && (n == 2379 || n == 2380):
		return "etcd"
	case n >= 7956 && n <= 7965, !tcp && (n == 4789 || n == 8473 || n == 51871 || n == 51872):
		return "Causeway"
	case standalone:
		return ""
	case tcp && (n == 6443 || n >= 10248 && n <= 10259):
		return "Kubernetes"
	case tcp && (n == 179 || n == 5473), !tcp && (n == 6081 || n == 8472 || n == 51820 || n == 51821):
		return "CNI plugins"
	case n >= 30000 && n <= 32767:
		return "node ports"
	}
	return ""
}

// publishNode prefers external addresses, because clients are outside.
func publishNode(r *run, id routing.ID) {
	node := get[*corev1.Node](r, "", id.Name)
	byType := map[corev1.NodeAddressType][]netip.Addr{}
	for _, a := range node.Status.Addresses {
		if ip, err := parseAddress(a.Address); err == nil {
			byType[a.Type] = append(byType[a.Type], ip)
		}
	}
	addresses := byType[corev1.NodeExternalIP]
	if addresses == nil {
		addresses = byType[corev1.NodeInternalIP]
	}
	_, excluded := node.Labels[corev1.LabelNodeExcludeBalancers]
	if excluded || slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue
	}) {
		nodeAddresses.publish(r, routing.ID{}, "excluded", addresses)
	} else if addresses != nil {
		nodeAddresses.publish(r, routing.ID{}, "", addresses)
	}
}

func (r *run) addressesOnNodes(b *balancerRequest) ([]netip.Addr, *problem) {
	addresses := slices.Concat(nodeAddresses.all(r, routing.ID{}, "")...)
	// Nodes that are excluded or not ready are better than none. The only node of
	// a cluster usually has the exclusion label.
	if len(addresses) == 0 || len(b.addresses) > 0 {
		addresses = append(addresses, slices.Concat(nodeAddresses.all(r, routing.ID{}, "excluded")...)...)
	}
	for _, a := range b.addresses {
		if !slices.Contains(addresses, a) {
			return nil, problemf(gatewayv1.GatewayReasonAddressNotUsable, "%s is not a node's address: remove it, or set %s to %s", a, AnnotationAddresses, LoadBalancer)
		}
	}
	if len(b.addresses) > 0 {
		return b.addresses, nil
	}
	if len(addresses) == 0 && !r.cfg.Standalone {
		return nil, problemf(gatewayv1.GatewayReasonAddressNotAssigned, "no node has an address")
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	addresses = slices.Compact(addresses)
	return addresses[:min(len(addresses), maxAddresses)], nil
}

// assignedAddresses compares what a load balancer assigned with the request.
func (r *run) assignedAddresses(b *balancerRequest, got assignment) (addresses []netip.Addr, hostnames []string, p *problem) {
	for _, a := range got.addresses {
		if len(b.addresses) == 0 || b.anyAddress || slices.Contains(b.addresses, a) {
			addresses = append(addresses, a)
		}
	}
	addresses = addresses[:min(len(addresses), maxAddresses)]
	if len(b.addresses) == 0 || b.anyAddress {
		hostnames = got.hostnames[:min(len(got.hostnames), maxAddresses-len(addresses))]
	}
	name := b.serviceID()
	for _, a := range b.addresses {
		switch {
		case slices.Contains(got.addresses, a):
		case r.cfg.InPool != nil && b.settings.class == "" && !r.cfg.InPool(a):
			return addresses, hostnames, problemf(gatewayv1.GatewayReasonAddressNotUsable, "%s is not in the address pool", a)
		case len(got.addresses)+len(got.hostnames) > 0:
			p = problemf(gatewayv1.GatewayReasonAddressNotUsable, "the load balancer did not assign %s to %s: see that Service's events", a, name)
		}
	}
	if len(got.addresses)+len(got.hostnames) == 0 {
		p = problemf(gatewayv1.GatewayReasonAddressNotAssigned, "no load balancer has assigned an address to %s yet: if the cluster has none, configure an address pool or set %s to %s", name, AnnotationAddresses, Nodes)
	}
	return addresses, hostnames, p
}

// parseAddress accepts the addresses that a client could connect to.
func parseAddress(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(strings.TrimSpace(text))
	if a = a.Unmap(); err != nil || a.Zone() != "" || !a.IsGlobalUnicast() {
		return netip.Addr{}, fmt.Errorf("%.64q is not a unicast IP address", text)
	}
	return a, nil
}
