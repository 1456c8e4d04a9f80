package policies

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/observe/api"
)

// serviceNamed returns the Service that a destination denotes: service/[NAMESPACE/]NAME,
// a cluster IP, or a name in cluster DNS. host selects one backend of a headless Service.
func (v view) serviceNamed(text string) (name lb.Name, host string, ok bool) {
	if a, err := netip.ParseAddr(text); err == nil {
		for s := range withPrefix(v, v.Services, v.cluster+"/") {
			if slices.Contains(s.ClusterIPs, a) {
				return s.Name, "", true
			}
		}
		return name, "", false
	}
	if kind, rest, qualified := strings.Cut(text, "/"); qualified {
		name = lb.ParseName(rest)
		name.Namespace = cmp.Or(name.Namespace, "default")
		_, local := get(v, v.Services, lb.Service{Cluster: v.cluster, Name: name})
		if derived := lb.DerivedName(name); !local && len(v.ServicesNamed(v.read, derived)) > 0 {
			name = derived
		}
		return lb.StoredName(name), "", kind == "service" || kind == "svc"
	}
	// [HOST.]NAME.NAMESPACE[.svc[.DOMAIN]]. The cluster domain is configurable, so
	// the name counts if the Service exists.
	short, domain, qualified := strings.Cut(strings.ToLower(strings.TrimSuffix(text, "."))+".", ".svc.")
	labels := strings.Split(strings.TrimSuffix(short, "."), ".")
	n := len(labels)
	if n < 2 || (!qualified && strings.HasSuffix(text, ".")) {
		return name, "", false
	}
	name = (lb.Name{Namespace: labels[n-1], Name: labels[n-2]})
	if domain == "clusterset.local." {
		name = lb.DerivedName(name)
	}
	return name, strings.Join(labels[:n-2], "."), len(v.ServicesNamed(v.read, name)) > 0
}

func shownName(v view, name lb.Name) lb.Name {
	return lb.ShownName(name, lb.ImportName(v.ServicesNamed(v.read, name)))
}

// podAddressIn returns the address in a name like 10-1-2-3.default.pod.cluster.local.
func podAddressIn(name string) (netip.Addr, bool) {
	labels := strings.Split(name, ".")
	if len(labels) < 3 || labels[2] != "pod" {
		return netip.Addr{}, false
	}
	return dashedAddress(labels[0])
}

func dashedAddress(label string) (netip.Addr, bool) {
	a, err := netip.ParseAddr(strings.ReplaceAll(label, "-", "."))
	if err != nil {
		a, err = netip.ParseAddr(strings.ReplaceAll(label, "-", ":"))
	}
	return a, err == nil
}

// directTargets returns the backends of a Service that this node does not
// balance: a headless one, or one of kube-proxy's in chained mode.
func (v view) directTargets(name lb.Name, host string, q api.PolicyQuestion) (all []netip.AddrPort, err error) {
	s, _ := get(v, v.Services, lb.Service{Cluster: v.cluster, Name: name})
	i := slices.IndexFunc(s.Ports, func(p lb.ServicePort) bool {
		return p.Port == q.Port && string(p.Protocol) == q.Protocol
	})
	if i < 0 && !s.Headless && host == "" {
		return nil, api.Missing("service %.300q with port %d/%s not found; see clustermesh service list",
			shownName(v, name).String(), q.Port, q.Protocol)
	}
	clusters := append(v.sharingClusters(name), v.cluster)
	address, _ := dashedAddress(host)
	for _, b := range v.BackendsOf(v.read, name) {
		named := host == "" || host == b.Hostname || host == b.Hostname+"."+b.Cluster || address == b.Address
		switch {
		case !named || !slices.Contains(clusters, b.Cluster):
		case s.Headless || host != "": // DNS returns the pod's address, so no port is translated.
			all = append(all, netip.AddrPortFrom(b.Address, q.Port))
		default:
			for _, p := range b.Ports {
				if p.Name == s.Ports[i].Name && p.Protocol == s.Ports[i].Protocol {
					all = append(all, netip.AddrPortFrom(b.Address, p.Port))
				}
			}
		}
	}
	return all, nil
}
