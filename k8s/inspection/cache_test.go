package inspection

import (
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"causeway/policy"
)

// A restarted agent cannot say which Secrets it had, so the order decides.
func TestInspectionPoliciesAreOrderedByAge(t *testing.T) {
	var c inspectionCache
	c.init("east")
	for _, kind := range c.kinds {
		kind.Replace(nil, "")
	}
	for name, created := range map[string]string{"aaa": "2026-02-01T00:00:00Z", "old": "2026-01-01T00:00:00Z"} {
		o := new(unstructured.Unstructured)
		err := yaml.Unmarshal([]byte(`{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy,
  metadata: {namespace: shop, name: `+name+`, creationTimestamp: "`+created+`"},
  spec: {endpointSelector: {}, egress: [{toPorts: [{ports: [{port: "443"}], terminatingTLS: {secret: {name: a}}}]}]}}`),
			&o.Object)
		if err != nil {
			t.Fatal(err)
		}
		c.kinds[policy.KindCilium].Add(o)
	}
	if all, err := c.policies(); err != nil || len(all) != 2 || all[0].Ref.Name != "old" {
		t.Errorf("got %v, %v; want the older of two policies first", all, err)
	}
}
