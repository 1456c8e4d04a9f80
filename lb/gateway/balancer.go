package gateway

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/iprange"
	"causeway/internal/l4"
	"causeway/lb/routing"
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
	// delegatedRanges are the source ranges that the Service asks its load balancer to enforce.
	delegatedRanges []netip.Prefix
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
)

func portName(protocol l4.Protocol, number uint16) string {
	return strconv.Itoa(int(number)) + "/" + string(protocol)
}

// publish makes stageBalancers publish a [routing.Gateway] row, generate
// a Service, and report the outcome on [balancers].
func (b *balancerRequest) publish(r *run) {
	balancerRequests.publish(r, b.age.id, "", *b)
	for _, place := range b.places(r) {
		for _, p := range b.ports {
			portClaims.publish(r, place, portName(p.Protocol, p.Number), b.age)
		}
	}
}

func (b *balancerRequest) onNodes(r *run) bool {
	if r.cfg.Standalone {
		return len(b.addresses) == 0
	}
	return b.settings.mode == Nodes
}

// adoptSourceRanges enforces the Service annotation that restricts a cloud's load balancer,
// unless there may be one that does so, and whose proxies hide the clients' addresses.
func (b *balancerRequest) adoptSourceRanges(cfg *Config) error {
	const key = corev1.AnnotationLoadBalancerSourceRangesKey
	ranges, err := parseCIDRs(strings.TrimSpace(b.annotations[key]))
	if err != nil {
		return fmt.Errorf("annotation %s: %w", key, err)
	}

	s := &b.settings
	pooled := s.class == PoolClass || (s.class == "" && cfg.InPool != nil)
	direct := cfg.Standalone || s.mode == Nodes || b.serviceType == corev1.ServiceTypeNodePort
	switch {
	case len(ranges) == 0:
	case len(s.sourceRanges) == 0 && (pooled || direct):
		s.sourceRanges = ranges
	case len(s.trustedProxies) > 0 || s.trustedHops > 0: // It may list those proxies, and not their clients.
	case len(s.sourceRanges) == 0:
		b.delegatedRanges = ranges
	default:
		// The Service's field overrides its annotation, so that must not be wider.
		s.sourceRanges = commonRanges(s.sourceRanges, ranges)
		if len(s.sourceRanges) == 0 {
			return fmt.Errorf("annotations %s and %s have no address in common", key, AnnotationSourceRanges)
		}
	}
	return nil
}

// commonRanges returns the CIDRs that both lists contain.
func commonRanges(first, second []netip.Prefix) (common []netip.Prefix) {
	for _, p := range slices.Concat(first, second) {
		if iprange.AnyContains(first, p) && iprange.AnyContains(second, p) && !slices.Contains(common, p) {
			common = append(common, p)
		}
	}
	return common
}

var theNodes = routing.ID{Kind: "the nodes"}

// places returns where a load balancer's ports may conflict with another's.
func (b *balancerRequest) places(r *run) (places []routing.ID) {
	if b.onNodes(r) {
		return []routing.ID{theNodes}
	}
	addresses := b.addresses
	if !r.cfg.Standalone {
		addresses = b.assignment(r).addresses
	}
	for _, a := range addresses {
		place := routing.ID{Kind: "address ", Name: a.String()}
		// Some load balancers, such as that of k3s, assign the nodes' own addresses.
		if r.isNodeAddress(a) {
			place = theNodes
		}
		if !slices.Contains(places, place) {
			places = append(places, place)
		}
	}
	return places
}

func provideBalancer(r *run, id routing.ID) {
	b, _ := balancerRequests.one(r, id, "")
	row := &routing.Gateway{
		ID: id, OnNodes: b.onNodes(r), ClientCertificate: b.clientCertificate,
		ProxyProtocol: b.settings.proxyProtocol, TrustedProxies: b.settings.trustedProxies,
		TrustedHops: b.settings.trustedHops, SourceRanges: b.settings.sourceRanges,
	}
	var assigned assignment
	if !r.cfg.Standalone {
		assigned = b.assignment(r)
	}

	// MetalLB leaves source ranges to kube-proxy, which ignores a generated Service.
	if assigned.byMetalLB && len(b.delegatedRanges) > 0 {
		row.SourceRanges = b.delegatedRanges
	}

	row.HealthCheck = assigned.healthCheck
	out := b.provideAddresses(r, assigned, row)
	places := b.places(r)
	out.unavailable = map[string]string{}
	for _, p := range b.ports {
		name := portName(p.Protocol, p.Number)
		if why := b.portConflict(r, places, p); why != "" {
			out.unavailable[name] = why
			continue
		}
		p.NodePort = assigned.nodePorts[name]
		row.Ports = append(row.Ports, p)
	}
	if !r.cfg.Standalone {
		out.problem = cmp.Or(b.generateService(r), out.problem)
	}
	if err := r.row(routing.Change{Gateway: row}); err != nil {
		out.problem = problemf(gatewayv1.GatewayReasonInvalid, "%v", err)
	}
	balancers.publish(r, id, "", out)
}

// provideAddresses sets the row's addresses, and returns those of the status.
func (b *balancerRequest) provideAddresses(r *run, assigned assignment, row *routing.Gateway) (out balancer) {
	switch {
	case r.cfg.Standalone && !row.OnNodes:
		row.Addresses = b.addresses
		out.addresses = b.addresses
		if virtual := slices.DeleteFunc(slices.Clone(b.addresses), r.isNodeAddress); len(virtual) > 0 {
			rows.publish(r, row.ID, string(routing.Announcements), routing.Change{Announcement: &routing.Announcement{ID: row.ID, Addresses: virtual}})
		}
	case row.OnNodes || b.serviceType == corev1.ServiceTypeNodePort:
		out.addresses, out.problem = b.addressesOnNodes(r)
	case b.serviceType == corev1.ServiceTypeClusterIP:
		out.addresses = assigned.clusterIPs
	default:
		// Only what a load balancer assigned is served, whatever was requested.
		row.Addresses = assigned.delivered
		out.addresses, out.hostnames, out.problem = b.assignedAddresses(r, assigned)
	}
	for _, a := range row.Addresses {
		if r.isNodeAddress(a) {
			row.NodeIPs = append(row.NodeIPs, a)
		}
	}
	row.Addresses = slices.Concat(row.Addresses, assigned.clusterIPs)
	row.ClusterIPs = assigned.clusterIPs
	return out
}

// portConflict returns why a port cannot be served, or "".
func (b *balancerRequest) portConflict(r *run, places []routing.ID, p routing.Port) string {
	name := portName(p.Protocol, p.Number)
	if user := reservedPort(p, r.cfg.Standalone); user != "" && slices.Contains(places, theNodes) {
		return fmt.Sprintf("port %s on the nodes is reserved for %s: choose another", name, user)
	}
	for _, place := range places {
		if first := slices.MinFunc(append(portClaims.all(r, place, name), b.age), age.compare); first != b.age {
			return fmt.Sprintf("port %s on %s%s is in use by %s, which is older: choose another", name, place.Kind, place.Name, first.id)
		}
	}
	return ""
}

// assignedAddresses compares what a load balancer assigned with the request.
func (b *balancerRequest) assignedAddresses(
	r *run, got assignment,
) (addresses []netip.Addr, hostnames []string, p *problem) {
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
		case r.cfg.InPool != nil && (b.settings.class == "" || b.settings.class == PoolClass) && !r.cfg.InPool(a):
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
	a = a.Unmap()
	if err != nil || a.Zone() != "" || !a.IsGlobalUnicast() {
		return netip.Addr{}, fmt.Errorf("%.64q is not a unicast IP address", text)
	}
	return a, nil
}
