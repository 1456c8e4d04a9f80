package ingress

import (
	"maps"
	"math"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/annotations"
)

// LoadBalancer holds an Ingress's settings for its load balancer. The fields
// other than Dedicated apply only to a dedicated one, and are zero if unset.
type LoadBalancer struct {
	Dedicated     bool
	Class         string
	Type          corev1.ServiceType
	TrafficPolicy corev1.ServiceExternalTrafficPolicy
	// HTTPNodePort and HTTPSNodePort are the Service's node ports.
	HTTPNodePort, HTTPSNodePort uint16
	// HostPort is the only port to serve, on the nodes' own addresses.
	HostPort uint16
}

// copiedPrefixes select what Cilium copies from an Ingress to its Service.
var copiedPrefixes = []string{"lbipam.cilium.io/", "nodeipam.cilium.io/", "service.beta.kubernetes.io/", "service.kubernetes.io/", "cloud.google.com/"}

// alsoCopied are copied too, but do not imply a dedicated load balancer. That would
// change the address of an Ingress that is already served by the shared one.
var alsoCopied = []string{"metallb.io/", "metallb.universe.tf/", "networking.gke.io/load-balancer-"}

// addressRequests are the copied annotations that ask for specific addresses.
var addressRequests = []string{
	"metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs", "networking.gke.io/load-balancer-ip-addresses",
}

// ownSettings are Causeway's annotations of a load balancer.
var ownSettings = append(annotations.Names("load-balancer"), "causeway.io/load-balancer-ips")

// ForService returns the labels or annotations that are copied to the Service
// of a load balancer.
func ForService(from map[string]string) map[string]string {
	to := maps.Clone(from)
	maps.DeleteFunc(to, func(key, _ string) bool {
		return !hasAnyPrefix(key, copiedPrefixes...) && !hasAnyPrefix(key, alsoCopied...)
	})
	return to
}

// isForLoadBalancer reports whether an annotation takes effect on the Service of a dedicated
// load balancer. GKE's backend-config is copied too, but only its Ingress controller reads it.
func isForLoadBalancer(key string) bool {
	if strings.HasPrefix(key, "cloud.google.com/") && purposeOf(key, "true") == protects {
		return ofLoadBalancer.MatchString(words(key))
	}
	return hasAnyPrefix(key, copiedPrefixes...) || hasAnyPrefix(key, alsoCopied...)
}

// DropAddressRequests deletes the annotations that only one Service can have.
func DropAddressRequests(annotations map[string]string) {
	for _, key := range addressRequests {
		delete(annotations, key)
	}
}

func (t *translation) loadBalancer() (l LoadBalancer) {
	// keys lists the annotations that configure a load balancer.
	var keys []string
	for key := range t.Annotations {
		if hasAnyPrefix(key, copiedPrefixes...) || slices.Contains(ownSettings, key) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	get := func(name string) annotation {
		a := t.getCilium(name)
		if a.set() {
			keys = append(keys, a.key)
		}
		return a
	}
	port := func(name string) uint16 { return uint16(t.number(get(name), 1, math.MaxUint16, 0)) }
	l.Class = get("loadbalancer-class").value
	l.Type = t.serviceType(get("service-type"))
	l.TrafficPolicy = corev1.ServiceExternalTrafficPolicy(t.oneOf(get("service-external-traffic-policy"), "Cluster", "Local"))
	l.HTTPNodePort, l.HTTPSNodePort, l.HostPort = port("insecure-node-port"), port("secure-node-port"), port("host-listener-port")

	// Cilium's default is dedicated, so its manifests set these without a mode.
	// They may ask for an internal address, which the shared one would not be.
	mode := t.oneOf(t.getCilium("loadbalancer-mode"), "shared", "dedicated")
	l.Dedicated = mode == "dedicated" || (mode == "" && (t.Dedicated || len(keys) > 0))
	if l.Dedicated {
		return l
	}
	for _, key := range slices.Sorted(maps.Keys(t.Annotations)) {
		if hasAnyPrefix(key, alsoCopied...) {
			keys = append(keys, key)
		}
	}
	for _, key := range keys {
		mayProtect := isForLoadBalancer(key) && purposeOf(key, t.Annotations[key]) == protects
		if asksForPrivate(key, t.Annotations[key]) {
			mayProtect = !t.classIsPrivate() // The shared load balancer has the class's annotations.
		}
		if mayProtect || strings.HasSuffix(key, "source-ranges") {
			t.close(key, "applies only to a dedicated load balancer")
		} else {
			t.warn(ReasonUnsupported, "annotation %s has no effect, because it applies only to a dedicated load balancer", key)
		}
	}
	return LoadBalancer{}
}

// serviceType closes the Ingress for an unknown type, because the default is public.
func (t *translation) serviceType(a annotation) corev1.ServiceType {
	for _, known := range []corev1.ServiceType{corev1.ServiceTypeLoadBalancer, corev1.ServiceTypeNodePort, corev1.ServiceTypeClusterIP} {
		if strings.EqualFold(a.value, string(known)) {
			return known
		}
	}

	if a.set() {
		t.close(a.key, a.mustBe("one of LoadBalancer, NodePort, ClusterIP"))
	}
	return ""
}

// asksForPrivate reports whether an annotation keeps a load balancer off the internet.
func asksForPrivate(key, value string) bool {
	value = strings.ToLower(strings.TrimSpace(value))
	switch {
	case strings.HasSuffix(key, "-internal"), strings.HasSuffix(key, "-internal-load-balancer"):
		return value != "false"
	case strings.HasSuffix(key, "/service-type"):
		return value == "clusterip"
	}
	return value == "internal" || value == "private" || value == "intranet"
}

func (t *translation) classIsPrivate() bool {
	for key, value := range ForService(t.ClassAnnotations) {
		if asksForPrivate(key, value) {
			return true
		}
	}
	return false
}
