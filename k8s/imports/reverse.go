package imports

import (
	"net/netip"
	"os"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/clustersetdns"
)

// byIP indexes ServiceImports by their IPs, and EndpointSlices by their ready endpoints'.
const byIP = "ip"

func ipsOf(o any) (ips []string, _ error) {
	if i, ok := o.(*mcs.ServiceImport); ok {
		return i.Spec.IPs, nil
	}
	for _, e := range readyEndpoints(o.(*discoveryv1.EndpointSlice)) {
		ips = append(ips, e.IP.String())
	}
	return ips, nil
}

// clusterDomain finds the cluster's domain in the search list that the kubelet writes.
func clusterDomain() string {
	text, _ := os.ReadFile("/etc/resolv.conf") // Outside a pod, the default applies.
	for word := range strings.FieldsSeq(string(text)) {
		if domain, ok := strings.CutPrefix(word, "svc."); ok {
			return domain
		}
	}
	return "cluster.local"
}

// Names implements [clustersetdns.Imports].
func (c *Cache) Names(ip netip.Addr) (names []clustersetdns.Name) {
	imports, _ := c.imports.ByIndex(byIP, ip.String()) // an indexer never fails
	for _, o := range imports {
		i := o.(*mcs.ServiceImport)
		names = append(names, clustersetdns.Name{Namespace: i.Namespace, Service: i.Name})
	}
	imported := len(names) > 0
	slices, _ := c.slices.ByIndex(byIP, ip.String())
	for _, o := range slices {
		s := o.(*discoveryv1.EndpointSlice)
		name := clustersetdns.Name{Namespace: s.Namespace, Service: s.Labels[discoveryv1.LabelServiceName], Domain: c.domain}
		if service := importOf(s); service != "" {
			imported = true
			name.Service = service
			name.Domain = ""
			if i, ok, _ := c.imports.GetByKey(s.Namespace + "/" + service); !ok || i.(*mcs.ServiceImport).Spec.Type != mcs.Headless {
				continue // Its endpoints have no names.
			}
		}
		for _, e := range readyEndpoints(s) {
			name.Endpoint = &e
			if e.IP == ip && name.Service != "" {
				names = append(names, name)
			}
		}
	}
	if !imported {
		return nil
	}
	return names
}
