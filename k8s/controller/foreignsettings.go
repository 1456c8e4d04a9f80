package controller

import (
	"fmt"
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/controller/pool"
	"causeway/lb/gateway"
)

// reasonIgnored is the Event for another load balancer's setting that the pool
// does not implement.
const reasonIgnored = "AddressSettingIgnored"

const (
	onePool   = "there is only one address pool: request an address with " + gateway.AnnotationRequestedIPs
	noSharing = "Services cannot share an address"
)

// ignoredAnnotations holds MetalLB's and Cilium's annotations that affect which
// address a Service gets, each with the reason why it has no effect.
var ignoredAnnotations = [][2]string{
	{"metallb.io/address-pool", onePool}, {"metallb.universe.tf/address-pool", onePool},
	{"metallb.io/allow-shared-ip", noSharing}, {"metallb.universe.tf/allow-shared-ip", noSharing},
	{"lbipam.cilium.io/sharing-key", noSharing},
}

// privatePool matches the names of MetalLB's pools that keep a Service off the internet.
var privatePool = regexp.MustCompile(`(?i)internal|private|intranet`)

// checkPrivatePool returns an error if a Service asks for a private pool, which ours may not be.
func checkPrivatePool(s *corev1.Service) error {
	for _, a := range ignoredAnnotations {
		if name := s.Annotations[a[0]]; a[1] == onePool && privatePool.MatchString(name) {
			return fmt.Errorf("the annotation %s asks for the pool %.64q, and the only address pool may be public: "+
				"remove it, or request an address with %s", a[0], name, gateway.AnnotationRequestedIPs)
		}
	}
	return nil
}

// ignoredSettings warns about the settings that a Service has kept from another load
// balancer. wanted is true if the pool serves it.
func ignoredSettings(s *corev1.Service, p pool.Pool, wanted bool) (problems []pool.Problem) {
	if class := s.Spec.LoadBalancerClass; class != nil && strings.HasPrefix(*class, "io.cilium/") && !p.Empty() &&
		len(s.Status.LoadBalancer.Ingress) == 0 {
		return []pool.Problem{{Reason: reasonIgnored, Message: fmt.Sprintf("Only Cilium serves the loadBalancerClass "+
			"%s. For an address from Causeway's pool, recreate the Service without a class, or with %s",
			*class, gateway.PoolClass)}}
	}
	for _, a := range ignoredAnnotations {
		if wanted && s.Annotations[a[0]] != "" {
			problems = append(problems, pool.Problem{
				Reason: reasonIgnored, Message: fmt.Sprintf("The annotation %s is ignored, because %s", a[0], a[1]),
			})
		}
	}
	return problems
}
