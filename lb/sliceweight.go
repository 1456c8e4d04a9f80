package lb

import "strconv"

// AnnotationWeight is Cilium's annotation for an EndpointSlice. Only the weight 0 is implemented.
const AnnotationWeight = "service.cilium.io/weight"

// IsInMaintenance reports whether an EndpointSlice with these annotations must get no new
// connections. As in Cilium, an invalid weight is ignored.
func IsInMaintenance(annotations map[string]string) bool {
	value, isSet := annotations[AnnotationWeight]
	if !isSet {
		return false
	}

	weight, err := strconv.ParseUint(value, 10, 16)
	return err == nil && weight == 0
}
