package lb

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// LocalRedirect sends this node's connections to an address or a Service to pods on
// the node, as a CiliumLocalRedirectPolicy says.
type LocalRedirect struct {
	// Policy names the policy. Its namespace is that of Service and the backends.
	Policy Name
	// Exactly one of Service and Address is set.
	Service string
	Address netip.Addr
	// Ports are the redirected ones. With Service, none means all of its ports.
	Ports []BackendPort
	// Backends are the addresses of the selected ready pods, and BackendPorts their ports.
	Backends     []netip.Addr
	BackendPorts []BackendPort
	// ExemptsBackends lets the backends reach the original destination.
	ExemptsBackends bool
	// Invalid is the reason why the policy cannot be used, or "".
	Invalid string
}

// redirectPrefix begins the Service name of a redirect's rows. No Kubernetes Service
// has a dot in its name.
const redirectPrefix = "local-redirect."

// RowName returns the Service name in the redirect's frontends and targets.
func (r *LocalRedirect) RowName() Name {
	return Name{Namespace: r.Policy.Namespace, Name: redirectPrefix + r.Policy.Name}
}

// RedirectPolicy is the inverse of [LocalRedirect.RowName].
func RedirectPolicy(row Name) (policy Name, ok bool) {
	row.Name, ok = strings.CutPrefix(row.Name, redirectPrefix)
	return row, ok
}

// Resolve returns the redirect's frontends and targets, without their cluster.
// service is the local declaration of r.Service, or nil.
func (r *LocalRedirect) Resolve(
	service *Service,
) (frontends []Frontend, targets []Target, err error) {
	addresses, ports, err := r.matched(service)
	if err != nil {
		return nil, nil, err
	}

	for _, p := range ports {
		number, unserved := r.backendPort(p)
		err = unserved
		if unserved != nil && len(r.Ports) > 0 {
			return nil, nil, err
		}
		if unserved != nil {
			continue // A port such as kube-dns's for metrics stays with the Service.
		}

		for _, ip := range addresses {
			key := PortKey{
				Service: r.RowName(), Port: fmt.Sprint(p.Port), Protocol: p.Protocol,
				Family: FamilyOf(ip),
			}
			frontends = append(frontends, Frontend{
				Address: ip, Port: p.Port, Protocol: p.Protocol, Redirect: true,
				ServicePort: key, Affinity: AffinityNone, ExemptsBackends: r.ExemptsBackends,
			})
			for _, backend := range r.Backends {
				if FamilyOf(backend) == key.Family {
					targets = append(targets, Target{
						Port: key, Address: backend, Number: number, Local: true,
					})
				}
			}
		}
	}

	if len(frontends) == 0 {
		return nil, nil, err
	}
	return frontends, targets, nil
}

// matched returns the addresses and ports to redirect.
func (r *LocalRedirect) matched(
	service *Service,
) (addresses []netip.Addr, ports []BackendPort, err error) {
	switch {
	case r.Invalid != "":
		return nil, nil, errors.New(r.Invalid)
	case r.Service == "":
		return []netip.Addr{r.Address}, r.Ports, nil
	case service == nil:
		return nil, nil, fmt.Errorf("there is no Service %s in its namespace", r.Service)
	case len(service.ClusterIPs) == 0:
		return nil, nil, fmt.Errorf("its Service %s has no cluster IP", r.Service)
	}
	for _, p := range service.Ports {
		ports = append(ports, BackendPort{Name: p.Name, Protocol: p.Protocol, Port: p.Port})
	}

	for _, p := range r.Ports {
		if !slices.ContainsFunc(ports, func(has BackendPort) bool { return has.Port == p.Port && has.Protocol == p.Protocol }) {
			return nil, nil, fmt.Errorf("its Service %s has no port %d/%s",
				r.Service, p.Port, p.Protocol)
		}
	}

	if len(r.Ports) > 0 {
		ports = r.Ports
	}
	return service.ClusterIPs, ports, nil
}

// backendPort returns the backends' port with p's name or, failing that, their only
// one of its protocol.
func (r *LocalRedirect) backendPort(p BackendPort) (uint16, error) {
	candidates := slices.DeleteFunc(slices.Clone(r.BackendPorts), func(b BackendPort) bool {
		return b.Protocol != p.Protocol
	})
	if i := slices.IndexFunc(candidates, func(b BackendPort) bool { return b.Name == p.Name }); i >= 0 {
		return candidates[i].Port, nil
	}
	if len(candidates) == 1 && (p.Name == "" || candidates[0].Name == "") {
		return candidates[0].Port, nil
	}
	return 0, fmt.Errorf("redirectBackend.toPorts has no %s port named %q for port %d: add one, or leave that port "+
		"out of redirectFrontend's toPorts", p.Protocol, p.Name, p.Port)
}
