package manifest

import (
	"cmp"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/policy"
)

func FuzzParsePolicies(f *testing.F) {
	fuzzdoc.Run(f, []string{`
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: a, namespace: shop}
spec:
  endpointSelector: {matchExpressions: [{key: app, operator: In, values: [a]}]}
  egress:
  - toFQDNs: [{matchPattern: "*.test"}]
    toPorts: [{ports: [{port: "80", protocol: TCP}], rules: {http: [{path: /a.*, headers: ["A: b"]}]}}]
  - {toCIDRSet: [{cidr: 10.0.0.0/8, except: [10.1.0.0/16]}], icmps: [{fields: [{type: 8}]}]}`, `
kind: List
items:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: b}
  spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: "::/0"}}], ports: [{port: 80, endPort: 90}]}]}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {a: b}}}`,
	}, func(t *testing.T, text []byte) {
		all, _ := ParsePolicies("east", "shop", text)
		for _, d := range all {
			if _, err := policy.DecodeDocument("east", d.Path(), d.Encode()); err != nil || cmp.Or(d.Namespace, "shop") != "shop" {
				t.Errorf("stored as %s: %v", d.Encode(), err)
			}
		}
	})
}
