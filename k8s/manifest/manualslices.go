package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/internal/yamlfile"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// This file reads a manifest's EndpointSlices and Endpoints. Without Kubernetes
// they are stored with their Service, so one command must apply both.

// parseEndpoints converts legacy Endpoints to a slice per subset and IP family, as
// Kubernetes' mirroring controller does.
func parseEndpoints(document []byte) (all []discoveryv1.EndpointSlice, err error) {
	var endpoints corev1.Endpoints
	if err := yamlfile.Decode(document, &endpoints); err != nil {
		return nil, err
	}
	for i, subset := range endpoints.Subsets {
		var s discoveryv1.EndpointSlice
		s.Namespace = endpoints.Namespace
		s.Name = endpoints.Name + "-" + strconv.Itoa(i)
		s.Labels = map[string]string{discoveryv1.LabelServiceName: endpoints.Name}
		for _, p := range subset.Ports {
			s.Ports = append(s.Ports, discoveryv1.EndpointPort{Name: &p.Name, Protocol: &p.Protocol, Port: &p.Port})
		}
		ipv4 := s
		ipv6 := s
		ipv4.AddressType = discoveryv1.AddressTypeIPv4
		ipv6.AddressType = discoveryv1.AddressTypeIPv6
		ipv6.Name = s.Name + "-ipv6"
		for _, a := range subset.Addresses {
			to := &ipv4
			if ip, _ := netip.ParseAddr(a.IP); ip.Is6() {
				to = &ipv6
			}
			to.Endpoints = append(to.Endpoints, discoveryv1.Endpoint{
				Addresses: []string{a.IP}, Hostname: &a.Hostname, NodeName: a.NodeName, TargetRef: a.TargetRef,
			})
		}
		all = append(all, ipv4, ipv6)
	}
	return all, nil
}

// attachSlice adds a slice to its Service.
func attachSlice(services map[lb.Name]*lb.Service, s *discoveryv1.EndpointSlice) error {
	name := lb.Name{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
	if name.Name == "" {
		return fmt.Errorf("the label %s is missing: set it to the Service's name", discoveryv1.LabelServiceName)
	}
	service := services[name]
	if service == nil {
		return fmt.Errorf("its Service %.130q is not in the input: apply a Service together with all of its endpoints", name)
	}
	ports, err := manualPorts(service, s.Ports)
	if err != nil {
		return err
	}
	if s.AddressType != discoveryv1.AddressTypeIPv4 && s.AddressType != discoveryv1.AddressTypeIPv6 {
		return fmt.Errorf("addressType %.80q is not supported, only IPv4 and IPv6 are", s.AddressType)
	}
	manual := lb.ManualSlice{Name: s.Name, Ports: ports}
	for i, e := range s.Endpoints {
		address, err := manualAddress(&e, s.AddressType)
		if err != nil {
			return fmt.Errorf("endpoints[%d]: %w", i, err)
		}
		if ready, terminating := fields.Condition(e.Conditions); ready || terminating {
			manual.Backends = append(manual.Backends,
				lb.SliceBackend{Address: address, Terminating: terminating, Hostname: fields.Value(e.Hostname)})
		}
	}
	if len(manual.Backends) > 0 && !lb.IsInMaintenance(s.Annotations) {
		service.Slices = append(service.Slices, manual)
	}
	return checkStorable(*service)
}

func manualPorts(service *lb.Service, ports []discoveryv1.EndpointPort) (all []lb.BackendPort, _ error) {
	if len(ports) == 0 {
		return nil, errors.New("ports is missing")
	}
	for i, p := range ports {
		protocol, protocolErr := fields.Protocol(fields.Value(p.Protocol))
		number, err := portNumber("port", fields.Value(p.Port))
		if err = cmp.Or(protocolErr, err); err != nil {
			return nil, fmt.Errorf("ports[%d]: %w", i, err)
		}
		name := fields.Value(p.Name)
		if !slices.ContainsFunc(service.Ports, func(q lb.ServicePort) bool { return q.Name == name && q.Protocol == protocol }) {
			return nil, fmt.Errorf("ports[%d]: the Service has no %s port named %.80q: use the same name in both", i, protocol, name)
		}
		all = append(all, lb.BackendPort{Name: name, Protocol: protocol, Port: number})
	}
	return all, nil
}

func manualAddress(e *discoveryv1.Endpoint, family discoveryv1.AddressType) (a netip.Addr, err error) {
	switch {
	case len(e.Addresses) != 1:
		return a, fmt.Errorf("it has %d addresses: list one per endpoint", len(e.Addresses))
	case e.NodeName != nil || e.TargetRef != nil || e.Hints != nil:
		return a, errors.New("nodeName, targetRef and hints have no effect without Kubernetes: remove them")
	}
	a, err = netip.ParseAddr(e.Addresses[0])
	if err != nil || a.Is6() != (family == discoveryv1.AddressTypeIPv6) {
		return a, fmt.Errorf("%.80q is not an %s address", e.Addresses[0], family)
	}
	return a, lb.CheckExternalAddress(a)
}
