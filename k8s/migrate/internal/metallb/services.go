package metallb

//lint:file-ignore SA1019 MetalLB still reads a Service's loadBalancerIP.

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"causeway/k8s/precheck"
	"causeway/lb/routing"
)

// Cilium's selectors see these labels on every Service.
const nameKey, namespaceKey = "io.kubernetes.service.name", "io.kubernetes.service.namespace"

// Cilium puts these labels on the Services that it generates.
const gatewayKey, ingressKey = "io.cilium.gateway/owning-gateway", "cilium.io/ingress"

func implicitLabels(s corev1.Service) map[string]string {
	return map[string]string{nameKey: s.Name, namespaceKey: s.Namespace}
}

func idOf(s corev1.Service) routing.ID {
	return routing.ID{Kind: cmp.Or(s.Kind, routing.KindService), Namespace: s.Namespace, Name: s.Name}
}

func (t *translation) serviceSelectors(of routing.ID, s *selector) []*selector {
	if isEmpty(s) {
		return nil
	}
	keys := slices.Collect(maps.Keys(s.MatchLabels))
	for _, r := range s.MatchExpressions {
		keys = append(keys, r.Key)
	}
	for _, key := range []string{nameKey, namespaceKey} {
		if slices.Contains(keys, key) {
			t.labelKeys[key] = true
			t.report(of, precheck.Differs, "MetalLB selects only by real labels, so each Service needs the label %s", key)
		}
	}
	for _, key := range []string{gatewayKey, ingressKey} {
		if slices.Contains(keys, key) {
			t.report(of, precheck.Differs, "The Services of Causeway's Gateways and Ingresses lack the label %s: select "+
				"gateway.networking.k8s.io/gateway-name, or service.kubernetes.io/service-proxy-name: causeway-gateway", key)
		}
	}
	return t.selectors(of, s)
}

func (t *translation) reportExternalIPs(by routing.ID, selected *selector) {
	t.report(by, precheck.Works, "Services' externalIPs would not be announced")
	for _, s := range t.services {
		if len(s.Spec.ExternalIPs) > 0 && selects(selected, labels.Merge(s.Labels, implicitLabels(s))) {
			t.report(idOf(s), precheck.Blocked, "Nothing would announce its externalIPs: request them as load balancer IPs")
		}
	}
}

func annotation(s corev1.Service, name string) string {
	return cmp.Or(s.Annotations["lbipam.cilium.io/"+name], s.Annotations["io.cilium/lb-ipam-"+name])
}

// RequestedIPs returns those that a Service asks Cilium for, or "".
func RequestedIPs(s corev1.Service) string { return annotation(s, "ips") }

func sharesAddress(s corev1.Service) bool { return annotation(s, "sharing-key") != "" }

// assigned returns a Service's present addresses from the pools.
func (t *translation) assigned(s corev1.Service) (ips []string) {
	for _, in := range s.Status.LoadBalancer.Ingress {
		if ip, _ := netip.ParseAddr(in.IP); slices.ContainsFunc(t.ranges, addressRange{first: ip, last: ip}.overlaps) {
			ips = append(ips, in.IP)
		}
	}
	return ips
}

// patchService keeps a Service's addresses. ownPool is set if MetalLB is not needed.
func (t *translation) patchService(s corev1.Service, ownPool bool) {
	class := *cmp.Or(s.Spec.LoadBalancerClass, new(""))
	ours := class == "" || class == "io.cilium/l2-announcer" || class == "io.cilium/bgp-control-plane"
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer || !ours {
		return
	}
	if class != "" {
		t.report(idOf(s), precheck.Closed, "It would get no address: create it without the loadBalancerClass %s", class)
	}

	request := "metallb.io/loadBalancerIPs"
	if ownPool {
		request = "causeway.io/load-balancer-ips"
	}
	if s.Kind == routing.KindGateway && RequestedIPs(s) != "" {
		t.report(idOf(s), precheck.Differs, "Only Cilium honors lbipam.cilium.io/ips, so it would get another IP: "+
			"put %s: %s in spec.infrastructure.annotations", request, RequestedIPs(s))
	}
	if len(t.Resources) == 0 {
		return
	}

	ips := cmp.Or(RequestedIPs(s), strings.Join(t.assigned(s), ","))
	if s.Labels[gatewayKey] != "" || s.Labels[ingressKey] != "" {
		if ips != "" {
			t.report(idOf(s), precheck.Differs, "Cilium has generated it. To keep its address, give the Gateway's "+
				"infrastructure, the Ingress or its class the annotation %s: %s", request, ips)
		}
		return
	}
	annotations := fields{}
	switch list := strings.Split(ips, ","); {
	case !ownPool && (len(list) > 2 || (len(list) == 2 && strings.Contains(list[0], ":") == strings.Contains(list[1], ":"))):
		t.report(idOf(s), precheck.Blocked, "MetalLB assigns one IP of each family: use a Service for each of %s", ips)
	case s.Spec.LoadBalancerIP == "": // MetalLB rejects both together.
		annotations[request] = ips
	case ips != "" && ips != s.Spec.LoadBalancerIP:
		t.report(idOf(s), precheck.Differs, "To keep %s, replace spec.loadBalancerIP with the annotation %s", ips, request)
	}
	if key := annotation(s, "sharing-key"); key != "" {
		annotations["metallb.io/allow-shared-ip"] = key
		t.report(idOf(s), precheck.Differs, "In MetalLB, any namespace can use a sharing key, and Services are sure "+
			"to share an IP only if they request it")
	}

	kind := idOf(s).Kind
	added := implicitLabels(s)
	maps.DeleteFunc(added, func(key, _ string) bool { return !t.labelKeys[key] || kind != routing.KindService })
	meta := withoutEmpty(fields{"annotations": withoutEmpty(annotations), "labels": added})
	if len(meta) == 0 {
		return
	}

	patch := fields{"apiVersion": cmp.Or(s.APIVersion, "v1"), "kind": kind, "metadata": meta}
	if kind == routing.KindGateway {
		patch["spec"] = fields{"infrastructure": maps.Clone(meta)}
		clear(meta)
	}
	meta["name"], meta["namespace"] = s.Name, s.Namespace
	t.Patches = append(t.Patches, patch)
}
