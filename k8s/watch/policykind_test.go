package watch

import (
	"fmt"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/policy"
	"causeway/policy/manifest"
)

func TestCalicosTunnelIPBelongsToItsNode(t *testing.T) {
	var node unstructured.Unstructured
	node.SetAnnotations(map[string]string{"projectcalico.org/IPv4VXLANTunnelAddr": "192.168.7.0"})

	// In cni mode, the annotation is left over, and a pod may have the IP.
	for chained, want := range map[bool]string{true: "[192.168.7.0/32]", false: "[]"} {
		k := newPolicyKind(&Policies{s: new(Source), chained: chained}, manifest.Type{Kind: policy.KindNode})
		if d, err := k.document(&node); err != nil || fmt.Sprint(d.Addresses) != want {
			t.Errorf("chained = %t: %v, %v", chained, d.Addresses, err)
		}
	}
}
