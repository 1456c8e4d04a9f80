package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/k8s/manifestfile"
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
		set, err := ParseRequest(bytes.NewReader(text), Options{Parts: Policies, Cluster: "east", Namespace: "shop"})
		if err != nil {
			return
		}

		for _, d := range set.Policies {
			if _, err := policy.DecodeDocument("east", d.Path(), d.Encode()); err != nil || cmp.Or(d.Namespace, "shop") != "shop" {
				t.Errorf("stored as %s: %v", d.Encode(), err)
			}
		}
	})
}

// FuzzRequest checks that an agent reads from the CLI's requests what the CLI has read from a file.
func FuzzRequest(f *testing.F) {
	const grant = `{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: g}, spec: {
  from: [{group: cilium.io, kind: CiliumNetworkPolicy, namespace: bank}], to: [{group: "", kind: Secret}]}}`
	seeds := []string{join(application), grant}

	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		items, err := manifestfile.Parse(text)
		if err != nil {
			return
		}
		sent, err := Parse(items, Options{Parts: All, Cluster: "east", Namespace: "shop"})
		if err != nil && slices.Contains(seeds, string(text)) {
			t.Errorf("a seed is rejected: %v", err)
		}
		if err != nil {
			return
		}

		for _, part := range []Parts{Policies, Gateways, Services} {
			body := sent.Request(part, func(*Object) bool { return true })
			if body == nil {
				continue
			}

			got, err := ParseRequest(bytes.NewReader(body), Options{Parts: part, Cluster: "east"})
			if err != nil {
				t.Fatalf("the agent rejects %s: %v", body, err)
			}
			if got, want := contentOf(got, part), contentOf(sent, part); got != want {
				t.Errorf("the agent reads\n%s\nbut the CLI has read\n%s", got, want)
			}
		}
	})
}

// contentOf returns what an agent stores of one part, as JSON.
func contentOf(set *Set, part Parts) string {
	content := map[Parts][]any{Policies: {set.Policies, set.Keys}, Gateways: {set.Gateway}, Services: {set.Services}}
	text, _ := json.Marshal(content[part]) // It was decoded from JSON.
	return string(text)
}
