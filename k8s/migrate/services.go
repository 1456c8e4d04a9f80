package migrate

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/annotations"
	"causeway/k8s/migrate/internal/metallb"
	"causeway/k8s/precheck"
	"causeway/lb"
)

const servicePrefix = "service.cilium.io/"

func checkServices(c *check) {
	var services []corev1.Service
	var sctp []*object
	for _, o := range c.all("Service") {
		var s corev1.Service
		if !c.decode(o, &s) {
			continue
		}
		s.Namespace = o.Metadata.Namespace
		checkAnnotations(c, o.subject(), s)
		checkExposure(c, o.subject(), s)
		services = append(services, s)
		if slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.Protocol == corev1.ProtocolSCTP }) {
			sctp = append(sctp, o)
		}
	}
	for _, o := range c.inUse("enable-sctp", sctp) {
		c.Replace.add(blocked, o.subject(), "Causeway does not balance SCTP")
	}
	// Without the user's Services, it is unknown whether they need DSR.
	ofUser := func(s corev1.Service) bool { return s.Labels["app.kubernetes.io/part-of"] != "cilium" }
	if c.cilium.Changed("bpf-lb-mode") && !slices.ContainsFunc(services, ofUser) {
		lacksDSR(c, c.setting("bpf-lb-mode"))
	}
	c.translateLoadBalancers(services)
}

func checkAnnotations(c *check, of subject, s corev1.Service) {
	given, _ := lb.NormalizeAnnotations(s.Annotations)
	maps.DeleteFunc(given, func(key, _ string) bool {
		return !strings.HasPrefix(key, servicePrefix) || key == servicePrefix+"type"
	})
	report := c.Replace.add
	invalid := differs
	if strings.EqualFold(given[lb.AnnotationGlobal], "true") {
		report = c.both
		invalid = closed
	}
	_, messages := lb.SalvageAnnotations(given)
	for _, message := range messages {
		report(invalid, of, "An annotation would be rejected: "+message)
	}
	for _, key := range slices.Sorted(maps.Keys(s.Annotations)) {
		a, known := annotations.Lookup(key)
		if !known || a.Use != annotations.Unimplemented {
			continue
		}
		message := key + " is not implemented: " + a.Meaning
		switch name, value := strings.TrimPrefix(key, servicePrefix), s.Annotations[key]; {
		case name == "forwarding-mode":
		case name == "src-ranges-policy":
			if strings.EqualFold(value, "deny") {
				report(closed, of, message)
			}
		case name == "node", name == "node-selector":
			report(closed, of, message)
		default:
			report(differs, of, message)
		}
	}
}

func checkExposure(c *check, of subject, s corev1.Service) {
	balanced := s.Spec.Type == corev1.ServiceTypeLoadBalancer
	if !balanced && s.Spec.Type != corev1.ServiceTypeNodePort && len(s.Spec.ExternalIPs) == 0 {
		return
	}
	mode := cmp.Or(s.Annotations[servicePrefix+"forwarding-mode"], c.cilium.Get("bpf-lb-mode"))
	if (mode == "dsr" || mode == "hybrid") && s.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal {
		lacksDSR(c, of)
	}
	if len(s.Spec.LoadBalancerSourceRanges) > 0 && c.cilium.On("bpf-lb-source-range-all-types") {
		c.Replace.add(exposed, of, "Its loadBalancerSourceRanges would not cover node ports and external IPs")
	}
	class := *cmp.Or(s.Spec.LoadBalancerClass, new(""))
	if balanced && (class == "io.cilium/node" || (class == "" && c.cilium.Get("default-lb-service-ipam") == "nodeipam")) {
		c.Replace.add(blocked, of, "Causeway does not assign nodes' IPs to a load balancer: use a pool or a node port")
	}
}

func (c *check) translateLoadBalancers(services []corev1.Service) {
	var objects []metallb.Object
	for _, o := range slices.Concat(
		c.inUse("enable-lb-ipam", c.all(metallb.KindPool)),
		c.inUse("enable-l2-announcements", c.all(metallb.KindL2)),
		c.inUse("enable-bgp-control-plane", c.all(metallb.KindCluster, metallb.KindLegacy)),
		c.all(metallb.KindPeer, metallb.KindAdvertisement, metallb.KindOverride),
	) {
		objects = append(objects, metallb.Object{ID: o.id(), Labels: o.Metadata.Labels, Spec: o.Spec})
	}
	result := metallb.Translate(objects, slices.Concat(services, c.generatedServices()))
	for _, f := range result.Findings {
		if of := c.objects[f.Object].subject(); f.Verdict == "" {
			c.fail(of, f.Message)
		} else {
			c.Replace.add(f.Verdict, of, f.Message)
		}
	}
	c.addressPool = result.AddressPool
	if len(result.Resources) > 0 {
		c.Replace.Files[MetalLB] = precheck.Manifests(result.Resources...)
		c.Replace.add(differs, subject{name: "Load balancer IPs"}, "Install MetalLB 0.16 or later, and apply "+MetalLB)
	}
	if len(result.Patches) > 0 {
		c.Replace.Files[ServicePatches] = "# Merge these into the objects, for example as Kustomize patches.\n" +
			precheck.Manifests(result.Patches...)
	}
	if id := "default-lb-service-ipam"; c.cilium.Changed(id) && len(result.Resources)+len(c.addressPool) > 0 {
		c.Replace.add(differs, c.setting(id), "The pools would also serve Services without a loadBalancerClass")
	}
}
