package metallb

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/precheck"
	"causeway/lb/routing"
)

// session is a BGP peer of some nodes, with all references resolved.
type session struct {
	of     routing.ID
	nodes  *selector
	local  instance
	peer   peer
	config peerSpec
	routes []route
}

// route is an advertisement for one address family.
type route struct {
	of  routing.ID
	afi string
	advertisement
}

type bgp struct {
	*translation
	configs        []decoded[peerSpec]
	advertisements []decoded[advertisementSpec]
	overrides      []decoded[clusterSpec]
	names          map[string]bool
}

func (t *translation) addBGP() {
	b := bgp{
		t, decodeAll[peerSpec](t, KindPeer), decodeAll[advertisementSpec](t, KindAdvertisement),
		decodeAll[clusterSpec](t, KindOverride), map[string]bool{},
	}
	for _, c := range decodeAll[clusterSpec](t, KindCluster) {
		for _, local := range c.spec.Instances {
			b.checkASNs(c.ID, local.LocalASN, c.spec.Instances[0].LocalASN)
			for _, p := range local.Peers {
				b.addSession(b.resolve(session{of: c.ID, nodes: c.spec.NodeSelector, local: local, peer: p}))
			}
		}
	}
	for _, c := range decodeAll[legacySpec](t, KindLegacy) {
		for _, router := range c.spec.VirtualRouters {
			b.checkASNs(c.ID, router.LocalASN, c.spec.VirtualRouters[0].LocalASN)
			for _, n := range router.Neighbors {
				b.addSession(b.legacySession(c, router, n))
			}
		}
	}
}

func (b bgp) checkASNs(of routing.ID, one, other uint32) {
	if one != other {
		b.report(of, precheck.Differs, "MetalLB's FRR backends reject several myASN on a node: give the BGPPeers the "+
			"same one and set localASN, or use the native backend")
	}
}

func (b bgp) resolve(s session) session {
	name := s.peer.PeerConfigRef["name"]
	if i := slices.IndexFunc(b.configs, func(c decoded[peerSpec]) bool { return c.Name == name }); i >= 0 {
		s.config = b.configs[i].spec
	} else if name != "" {
		b.report(s.of, "", "its %s %s is missing or malformed", KindPeer, name)
	}
	for _, f := range s.config.Families {
		for _, o := range b.advertisements {
			for _, a := range o.spec.Advertisements {
				if selects(f.Advertisements, o.Labels) {
					s.routes = append(s.routes, route{o.ID, f.AFI, a})
				}
			}
		}
	}
	return s
}

func (b bgp) legacySession(c decoded[legacySpec], router virtualRouter, n neighbor) session {
	address, _, _ := strings.Cut(n.PeerAddress, "/")
	s := session{
		of: c.ID, nodes: c.spec.NodeSelector, local: instance{LocalASN: router.LocalASN},
		peer:   peer{Name: address, PeerAddress: address, PeerASN: n.PeerASN},
		config: peerSpec{n.peerOptions, n.timers, n.EBGPMultihopTTL, transport{PeerPort: n.PeerPort}},
	}
	a := advertisement{Type: "Service", Selector: router.ServiceSelector}
	a.Service.Addresses = router.ServiceAdvertisements
	if a.Service.Addresses == nil {
		a.Service.Addresses = []string{loadBalancerIP}
	}
	for _, afi := range []string{"ipv4", "ipv6"} {
		if n.Families == nil || slices.ContainsFunc(n.Families, func(f family) bool { return f.AFI == afi }) {
			s.routes = append(s.routes, route{c.ID, afi, a})
		}
	}
	if router.ExportPodCIDR || router.PodIPPoolSelector != nil {
		s.routes = append(s.routes, route{of: c.ID, Type: "PodCIDR"})
	}
	if len(n.AdvertisedPathAttributes) > 0 {
		b.report(c.ID, precheck.Differs, "advertisedPathAttributes are not translated: set communities and localPref "+
			"in the BGPAdvertisement")
	}
	return s
}

// maxPeerPort is the limit in MetalLB's CRD.
const maxPeerPort = 16384

func (b bgp) addSession(s session) {
	b.needsMetalLB = true
	s.routes = slices.DeleteFunc(s.routes, func(r route) bool { return !b.checkRoute(r) })
	switch _, err := netip.ParseAddr(s.peer.PeerAddress); {
	case s.peer.PeerAddress == "" && s.peer.AutoDiscovery != nil:
		b.report(s.of, precheck.Blocked, "MetalLB has no autoDiscovery: give the peer %s a peerAddress", s.peer.Name)
	case err != nil:
		b.report(s.of, "", "the peerAddress %.60q is not an IP", s.peer.PeerAddress)
	case s.config.Transport.PeerPort > maxPeerPort:
		b.report(s.of, precheck.Blocked, "MetalLB accepts a peerPort only up to %d", maxPeerPort)
	default:
		// An advertisement without peers would go to all.
		if names := b.addPeers(s); names != nil {
			b.addAdvertisements(s, names)
		}
	}
}

// addPeers adds a BGPPeer for each node with an override, and one for the others.
func (b bgp) addPeers(s session) (names []string) {
	onNodes := func(op metav1.LabelSelectorOperator, nodes ...string) *selector {
		narrow := cmp.Or(s.nodes.DeepCopy(), &selector{})
		narrow.MatchExpressions = append(narrow.MatchExpressions, requirement(corev1.LabelHostname, op, nodes...))
		return narrow
	}
	var overridden []string
	for _, o := range b.overrides {
		i := slices.IndexFunc(o.spec.Instances, func(in instance) bool { return in.Name == s.local.Name })
		if i < 0 {
			continue
		}
		own := s
		own.local, own.nodes = o.spec.Instances[i], onNodes(metav1.LabelSelectorOpIn, o.Name)
		own.local.LocalASN = cmp.Or(own.local.LocalASN, s.local.LocalASN)
		for _, p := range own.local.Peers {
			if p.Name == s.peer.Name {
				own.peer.LocalAddress = p.LocalAddress
				own.peer.LocalPort = p.LocalPort
			}
		}
		b.report(o.ID, precheck.Works, "Its BGPPeers assume that the label %s is the node's name", corev1.LabelHostname)
		overridden, names = append(overridden, o.Name), append(names, b.addPeer(own, o.Name)...)
	}
	if overridden != nil {
		s.nodes = onNodes(metav1.LabelSelectorOpNotIn, overridden...)
	}
	return append(b.addPeer(s, ""), names...)
}

var notInNames = regexp.MustCompile(`[^a-z0-9]+`)

// newName returns an unused DNS name. Cilium's peers may have any.
func (b bgp) newName(parts ...string) string {
	base := notInNames.ReplaceAllString(strings.ToLower(strings.Join(parts, "-")), "-")
	base = strings.Trim(base[:min(len(base), 200)], "-")
	name := base
	for i := 2; b.names[name]; i++ {
		name = fmt.Sprint(base, "-", i)
	}
	b.names[name] = true
	return name
}

// addPeer returns the name of the BGPPeer, if it adds one. It leaves out defaults
// that MetalLB's native backend would reject.
func (b bgp) addPeer(s session, node string) []string {
	differs := func(applies bool, message string) {
		if applies {
			b.report(s.of, precheck.Differs, "Peer %s: %s", s.peer.Name, message)
		}
	}
	differs(s.local.LocalASN == 0, "nodes without a localASN get no BGPPeer")
	if s.local.LocalASN == 0 {
		return nil
	}
	c := s.config
	hold := cmp.Or(s.config.Timers.HoldTimeSeconds, 90)
	spec := fields{
		"myASN": s.local.LocalASN, "peerASN": s.peer.PeerASN, "peerAddress": s.peer.PeerAddress,
		"peerPort": c.Transport.PeerPort, "routerID": s.local.RouterID, "sourceAddress": s.peer.LocalAddress,
		"nodeSelectors": b.selectors(s.of, s.nodes), "holdTime": fmt.Sprint(hold, "s"),
		"ebgpMultiHop":           c.EBGPMultihop > 1 && s.local.LocalASN != s.peer.PeerASN,
		"enableGracefulRestart":  c.GracefulRestart.Enabled,
		"dualStackAddressFamily": slices.ContainsFunc(s.routes, func(r route) bool { return r.afi != s.afi() }),
	}
	if n := cmp.Or(c.Timers.KeepAliveTimeSeconds, 30); n != hold/3 && n <= hold {
		spec["keepaliveTime"] = fmt.Sprint(n, "s")
	}
	if n := c.Timers.ConnectRetryTimeSeconds; n != 0 && n != 120 {
		spec["connectTime"] = fmt.Sprint(min(n, 65535), "s")
	}
	if s.peer.PeerASN == 0 {
		spec["dynamicASN"] = "external"
	}
	if c.AuthSecretRef != "" {
		spec["passwordSecret"] = fields{"name": c.AuthSecretRef, "namespace": Namespace}
	}
	differs(c.AuthSecretRef != "", "copy the Secret "+c.AuthSecretRef+" to "+Namespace+", with the type kubernetes.io/basic-auth")
	differs(s.peer.PeerASN == 0, "without a peerASN, it is assumed to be eBGP")
	differs(s.local.LocalPort+s.peer.LocalPort != 0, "MetalLB has no localPort, so the router must accept its connections")
	differs(c.Transport.SourceInterface != "", "MetalLB has no sourceInterface: set sourceAddress in a BGPPeer for each node")
	differs(c.GracefulRestart.Enabled && cmp.Or(c.GracefulRestart.RestartTimeSeconds, 120) != 120, "MetalLB has no restartTimeSeconds")
	differs(spec["ebgpMultiHop"] == true, "MetalLB's ebgpMultiHop has no TTL limit")
	differs(slices.ContainsFunc(c.Families, func(f family) bool { return f.SAFI != "unicast" }), "MetalLB has only unicast")
	differs(len(s.routes) == 0, "the input advertises no load balancer IP to it")
	name := b.newName(s.of.Name, s.peer.Name, node)
	b.emit("v1beta2", "BGPPeer", name, spec)
	return []string{name}
}

// afi returns the family of the peer's address, which MetalLB always advertises.
func (s session) afi() string { return afiOf(netip.MustParseAddr(s.peer.PeerAddress)) }

func afiOf(a netip.Addr) string {
	if a.Is4() {
		return "ipv4"
	}
	return "ipv6"
}
