package objects

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/agent/internal/gateway/expiry"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// caKey is the entry of a ConfigMap or Secret that holds CA certificates.
const caKey = "ca.crt"

// warnOfCertificates adds the certificates that are not valid or about to expire to the results
// of the objects that hold them, and of those that use one from an earlier apply. These are
// not in the stored statuses, because time alone changes them.
func warnOfCertificates(objects []gateway.Object, used []api.UsedCertificate, results []api.GatewayObject) {
	now := time.Now()
	used = slices.DeleteFunc(slices.Clone(used), func(c api.UsedCertificate) bool {
		// This node may still have the row of the Secret's previous version.
		applied := func(r api.GatewayObject) bool { return r.ObjectRef == c.ObjectRef && r.Kind == routing.KindSecret }
		return c.Problem(now) == "" || slices.ContainsFunc(results, applied)
	})

	for i, object := range objects {
		result := &results[i]
		for _, c := range heldBy(object) {
			c.ObjectRef = result.ObjectRef
			if problem := c.Problem(now); problem != "" {
				result.Problems = append(result.Problems, problem)
			}
		}
		for _, c := range used {
			if slices.Contains(c.Users, result.ObjectRef) {
				result.Problems = append(result.Problems, c.Problem(now))
			}
		}
	}
}

// heldBy returns the dates in a Secret or ConfigMap.
func heldBy(object gateway.Object) []api.UsedCertificate {
	entry := func(texts map[string]string, data map[string][]byte, key string) []byte {
		if text, ok := texts[key]; ok {
			return []byte(text)
		}
		return data[key]
	}

	switch o := object.(type) {
	case *corev1.Secret:
		return slices.Concat(expiry.OfChain(entry(o.StringData, o.Data, corev1.TLSCertKey)),
			expiry.OfBundle(entry(o.StringData, o.Data, caKey)))
	case *corev1.ConfigMap:
		return expiry.OfBundle(entry(o.Data, o.BinaryData, caKey))
	}
	return nil
}
