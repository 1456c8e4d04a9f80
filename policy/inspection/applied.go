package inspection

import "causeway/policy"

// The kinds that are applied for inspection in a cluster without Kubernetes.
const KindSecret, KindGrant = "Secret", "ReferenceGrant"

// Applied is an object of those kinds, as it is stored.
type Applied struct {
	policy.Ref
	Value []byte
}

// RootRef can be deleted like a Secret, but not applied or referred to.
var RootRef = policy.Ref{Kind: KindSecret, Namespace: "causeway", Name: RootName}
