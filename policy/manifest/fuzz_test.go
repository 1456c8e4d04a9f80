package manifest

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/policy"
)

// FuzzCalicoSelector checks that no pod escapes both a selector and its negation, because what
// cannot be evaluated must select more pods, never fewer.
func FuzzCalicoSelector(f *testing.F) {
	for _, selector := range []string{
		`app == 'web' && !has(role) || app != "db"`, `!(app in {'web', 'db'} || role not in {})`,
		`app starts with 'w' || role ends with 'e' && app contains 'e'`, `all() && !global()`,
		`projectcalico.org/namespace == 'shop' && pcns.team == 'a'`, `has(pcsa.team) || (app == `,
		`projectcalico.org/orchestrator == 'k8s' && has(projectcalico.org/name)`,
	} {
		f.Add(selector, "app", "web")
	}

	f.Fuzz(func(t *testing.T, selector, key, value string) {
		labels := map[string]string{identity.NamespaceLabel: "shop", policy.ServiceAccountLabel: "web"}
		labels[key] = value
		labelOf := func(key string) (string, bool) {
			value, has := labels[key]
			return value, has
		}
		selectsPod := func(s policy.Selector) bool { return s.Matches(labelOf) }

		for _, prefix := range []string{"", calicoNamespace, calicoAccount} {
			selected := parseCalico(selector, prefix)
			others := parseCalico("!("+selector+")", prefix)

			if !slices.ContainsFunc(slices.Concat(selected, others), selectsPod) {
				t.Errorf("with the prefix %q, neither %v nor %v selects %v", prefix, selected, others, labels)
			}
			if len(selected) > maxAlternatives {
				t.Errorf("it has %d alternatives", len(selected))
			}
		}
	})
}

// FuzzPluginSpec reads a spec as each kind of the other CNI plugins.
func FuzzPluginSpec(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{selector: "app == 'web'", namespaceSelector: has(team), serviceAccountSelector: all(), types: [Egress]}`,
		`{podSelector: {matchExpressions: [{key: app, operator: In, values: [web]}]}, policyTypes: [Ingress]}`,
		`{appliedTo: [{podSelector: {matchLabels: {app: web}}, namespaceSelector: {}}, {nodeSelector: {}}],
		  ingress: [{appliedTo: [{serviceAccount: {name: job, namespace: batch}}]}],
		  egress: [{appliedTo: [{service: {name: db, namespace: shop}}]}]}`,
		`{priority: 5, subject: {pods: {podSelector: {}, namespaceSelector: {matchLabels: {team: a}}}},
		  ingress: [{action: Allow, from: [{namespaces: {}}], ports: [{portNumber: {protocol: UDP, port: 53}}]}],
		  egress: [{action: Deny, to: [{networks: [10.0.0.0/8]}],
		    ports: [{portRange: {start: 81, end: 90}}, {namedPort: web}]}]}`,
	}, func(t *testing.T, text []byte) {
		var spec any
		if yaml.Unmarshal(text, &spec) != nil {
			return
		}

		outsider := policy.End{
			Kind: policy.Pod, Cluster: "east",
			Labels: map[string]string{
				"app": "web", identity.NamespaceLabel: "batch", policy.ServiceAccountLabel: "job",
			},
		}
		connection := &policy.Connection{From: outsider, To: outsider, Protocol: policy.TCP, Port: 80}

		for _, kind := range PluginTypes {
			namespace := ""
			if kind.Namespaced {
				namespace = "shop"
			}

			d := kind.Read("east", namespace, "p", spec)
			if again := kind.Read("east", namespace, "p", spec); !bytes.Equal(again.Body, d.Body) {
				t.Errorf("%s is read as %s, and then as %s", kind.Kind, d.Body, again.Body)
			}

			p, err := Parse(&d)
			if err != nil && !kind.Translated() {
				t.Errorf("%s is stored as %s: %v", kind.Kind, d.Body, err)
			}

			for _, direction := range []policy.Direction{policy.Ingress, policy.Egress} {
				if kind.Namespaced && !policy.Decide([]*policy.Policy{p}, direction, connection).Allowed {
					t.Errorf("%s isolates a pod of another namespace: %s", kind.Kind, d.Body)
				}
			}
		}
	})
}

// FuzzDirectClients checks that an invalid item admits nobody, and that a valid one selects pods
// of the clusters that it names, or else of its own.
func FuzzDirectClients(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`[{"podSelector":{"matchLabels":{"app":"web"}}},{"namespaceSelector":{"matchLabels":{"team":"a"}}}]`,
		`[{"podSelector":{"matchExpressions":[{"key":"io.cilium.k8s.policy.cluster","operator":"Exists"}]}}]`,
		`[{"podSelector":{}},{"ipBlock":{}}]`,
	}, func(t *testing.T, text []byte) {
		var items []json.RawMessage
		if json.Unmarshal(text, &items) != nil {
			return
		}

		peers, err := DirectClients("east", "shop", items)
		if (err != nil && peers != nil) || (err == nil && len(peers) != len(items)) {
			t.Errorf("%d items give %v: %v", len(items), peers, err)
		}
		for _, peer := range peers {
			if peer.Kind != policy.Pod || !peer.Pods.Names(policy.ClusterLabel) {
				t.Errorf("%+v is not limited to the pods of some clusters", peer)
			}
		}
	})
}
