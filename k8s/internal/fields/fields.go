// Package fields reads and writes the optional fields of Kubernetes objects.
package fields

import (
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/internal/l4"
)

// Value returns *p, or the zero value if p is nil.
func Value[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// Pointer returns &v, or nil for the zero value.
func Pointer[T comparable](v T) *T {
	var nothing T
	if v == nothing {
		return nil
	}
	return &v
}

func Protocol(p corev1.Protocol) (l4.Protocol, error) {
	switch p {
	case "", corev1.ProtocolTCP:
		return l4.TCP, nil
	case corev1.ProtocolUDP:
		return l4.UDP, nil
	case corev1.ProtocolSCTP:
		return "", errors.New("protocol SCTP is not available in this version, only TCP and UDP are")
	}
	return "", fmt.Errorf("protocol %.80q is not one of TCP, UDP", p)
}

// Condition reports whether an endpoint is ready, or else is terminating and
// still serves as a last resort. Unset conditions have Kubernetes' defaults.
func Condition(c discoveryv1.EndpointConditions) (active, terminating bool) {
	is := func(condition *bool, otherwise bool) bool {
		if condition == nil {
			return otherwise
		}
		return *condition
	}
	if is(c.Ready, true) {
		return true, false
	}
	return false, is(c.Serving, true) && is(c.Terminating, false)
}
