package gateway

import (
	"net/netip"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// SetServed records whether a node serves an address that Causeway announces. A
// Gateway is not Programmed while one of its addresses is not served. Addresses
// count as served by default.
func (t *Translator) SetServed(address netip.Addr, served bool) {
	if served {
		t.store(unservedID(address), nil)
	} else {
		t.store(unservedID(address), &metav1.PartialObjectMetadata{})
	}
}

// unservedID identifies a placeholder object that exists while an address is not
// served.
func unservedID(a netip.Addr) routing.ID {
	return routing.ID{Kind: "unserved address", Name: a.String()}
}

// pending returns why a load balancer does not serve at all its addresses, or nil.
func (b *balancer) pending(r *run) *problem {
	if b.problem != nil {
		return b.problem
	}
	for _, a := range b.addresses {
		if r.object(unservedID(a)) != nil {
			return problemf(gatewayv1.GatewayReasonPending,
				"no node serves %s yet: if that lasts, see \"clustermesh status\"", a)
		}
	}
	return nil
}
