package watch

import (
	"github.com/cilium/statedb"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/servicerow"
	"causeway/lb"
)

// kube-proxy ignores an EndpointSlice that has the headless label. Causeway needs those
// of headless Services for cross-cluster DNS, so it ignores only those of other Services.

// sliceController is the managed-by value of Kubernetes' EndpointSlice controller.
const sliceController = "endpointslice-controller.k8s.io"

// onlyIfHeadless reports whether a slice's endpoints count only while its Service is
// headless. Kubernetes' controller keeps the label in step with the Service, so its slices,
// which are most of them, always count and need not be kept.
func onlyIfHeadless(s *wireSlice) bool {
	_, labeled := s.Labels[servicerow.LabelHeadless]
	return labeled && s.Labels[discoveryv1.LabelManagedBy] != sliceController
}

// headlessSlices keeps the slices for which onlyIfHeadless is true, because their Service
// may arrive or be replaced later. The zero value is ready to use.
type headlessSlices struct {
	serviceOf map[types.NamespacedName]lb.Name
	byService map[lb.Name]map[types.NamespacedName]*wireSlice
}

func (h *headlessSlices) add(s *wireSlice) {
	if h.serviceOf == nil {
		h.serviceOf = map[types.NamespacedName]lb.Name{}
		h.byService = map[lb.Name]map[types.NamespacedName]*wireSlice{}
	}

	key := s.key()
	service := s.service()
	if h.byService[service] == nil {
		h.byService[service] = map[types.NamespacedName]*wireSlice{}
	}
	h.serviceOf[key] = service
	h.byService[service][key] = s
}

func (h *headlessSlices) remove(key types.NamespacedName) {
	service, ok := h.serviceOf[key]
	if !ok {
		return
	}

	delete(h.serviceOf, key)
	delete(h.byService[service], key)
	if len(h.byService[service]) == 0 {
		delete(h.byService, service)
	}
}

// serviceChanged must run after a Service's row has been written or removed.
func (e *endpointSlices) serviceChanged(txn statedb.WriteTxn, name lb.Name) error {
	for _, object := range e.headless.byService[name] {
		if err := e.apply(txn, object, false); err != nil {
			return err
		}
	}
	return nil
}
