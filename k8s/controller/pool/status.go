package pool

import (
	"cmp"
	"net/netip"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb/gateway"
)

// ConditionAssigned marks a Service whose addresses are from the pool. Its
// message lists them, which reveals if another controller has replaced them.
const ConditionAssigned = "causeway.io/AddressAssigned"

func assignedMessage(ingress []corev1.LoadBalancerIngress) string {
	var names []string
	for _, in := range ingress {
		names = append(names, cmp.Or(in.IP, in.Hostname))
	}
	return "Assigned from the address pool: " + strings.Join(names, ", ")
}

// AssignedByOther reports whether another controller wrote a Service's addresses.
func AssignedByOther(s *corev1.Service) bool {
	ingress := s.Status.LoadBalancer.Ingress
	if class := s.Spec.LoadBalancerClass; len(ingress) == 0 || (class != nil && *class == gateway.PoolClass) {
		return false
	}
	marker := meta.FindStatusCondition(s.Status.Conditions, ConditionAssigned)
	return marker == nil || marker.Message != assignedMessage(ingress)
}

// WithAddresses returns a copy of a Service whose status has the pool's
// addresses, or nil if it needs no change. It keeps another controller's.
func WithAddresses(s *corev1.Service, ips []netip.Addr, now time.Time) *corev1.Service {
	var ingress []corev1.LoadBalancerIngress
	for _, ip := range ips {
		ingress = append(ingress, corev1.LoadBalancerIngress{
			IP: ip.String(), IPMode: new(corev1.LoadBalancerIPModeVIP),
		})
	}
	marker := meta.FindStatusCondition(s.Status.Conditions, ConditionAssigned)
	message := assignedMessage(ingress)
	if (len(ips) == 0 && marker == nil) || (len(ips) > 0 && marker != nil && marker.Message == message &&
		assignedMessage(s.Status.LoadBalancer.Ingress) == message) {
		return nil
	}
	updated := s.DeepCopy()
	if !AssignedByOther(s) {
		updated.Status.LoadBalancer.Ingress = ingress
	}
	meta.RemoveStatusCondition(&updated.Status.Conditions, ConditionAssigned)
	if len(ips) > 0 {
		updated.Status.Conditions = append(updated.Status.Conditions, metav1.Condition{
			Type: ConditionAssigned, Status: metav1.ConditionTrue, Reason: "Assigned", Message: message,
			LastTransitionTime: metav1.NewTime(now),
		})
	}
	return updated
}
