package gateway

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// ConditionEnforced is False, with ReasonBypass, on an object whose access control
// does not cover every address of a Service.
const (
	ConditionEnforced = "causeway.io/Enforced"
	ReasonBypass      = "CanBeBypassed"
)

// Bypass describes how clients can reach a Service without the access control
// that is attached to it. It returns "" if agents enforce one at all of its
// addresses.
func Bypass(cfg Config, s *corev1.Service) string {
	name := "Service " + s.Namespace + "/" + s.Name
	switch {
	case s.Spec.ClusterIP == corev1.ClusterIPNone || s.Spec.Type == corev1.ServiceTypeExternalName:
		return name + " has no cluster IP, so clients in the cluster reach its backends directly"
	case !cfg.Chained:
		return ""
	}
	bypass := "in chained mode, kube-proxy or Cilium serves " + name +
		" unchecked from a node's boot until its agent is ready"
	if slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.NodePort != 0 }) {
		bypass += ", and Cilium's kube-proxy replacement serves its node ports at any time"
	}
	return bypass
}
