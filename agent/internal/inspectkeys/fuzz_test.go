package inspectkeys

import (
	"encoding/json"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzSplit(f *testing.F) {
	fuzzdoc.Run(f, []string{`
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: g, namespace: shop}
spec: {from: [{group: cilium.io, kind: CiliumNetworkPolicy, namespace: a}], to: [{group: "", kind: Secret}]}
---
{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {a: YQ==}, stringData: {b: c}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}}`,
	}, func(t *testing.T, text []byte) {
		all, rest, _ := Split(text, "shop")
		for _, o := range all {
			if o.Namespace != "shop" || strings.Contains(o.Name, "/") || !json.Valid(o.value) {
				t.Errorf("accepted %s as %s", o.Ref, o.value)
			}
		}
		if left, _, _ := Split(rest, "shop"); len(left) > 0 {
			t.Errorf("%s is left among the policies", left[0].Ref)
		}
	})
}
