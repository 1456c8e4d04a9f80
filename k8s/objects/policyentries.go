package objects

import (
	"maps"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// policyEntries returns a function that puts back the entries of a Secret or
// ConfigMap that RoutePolicies may read, after the others have been stripped.
func policyEntries(o Object) (restore func()) {
	switch o := o.(type) {
	case *corev1.Secret:
		kept := only(o.Data, routepolicy.KeyHtpasswd, routepolicy.KeyAuth, routepolicy.KeyCRL)
		return func() { o.Data = with(o.Data, kept) }
	case *corev1.ConfigMap:
		text := policyValues(o.Data)
		binary := policyValues(o.BinaryData)
		return func() { o.Data, o.BinaryData = with(o.Data, text), with(o.BinaryData, binary) }
	}
	return func() {}
}

func policyValues[V string | []byte](data map[string]V) map[string]V {
	kept := only(data, routepolicy.KeyJWKS, routepolicy.KeyCRL)
	for key, value := range data {
		if !routepolicy.IsPageKey(key) {
			continue
		}
		// One byte more than the limit tells the translator that it is too long.
		if len(value) > routing.MaxPage {
			value = V(append([]byte(nil), value[:routing.MaxPage+1]...))
		}
		kept = with(kept, map[string]V{key: value})
	}
	return kept
}

func with[V any](data, more map[string]V) map[string]V {
	if data == nil {
		return more
	}
	maps.Copy(data, more)
	return data
}
