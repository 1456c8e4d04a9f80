package boot

import (
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"causeway/policy"
)

func TestBootPod(t *testing.T) {
	const (
		deny       = ", egressDeny: [{toEntities: [all]}]}"
		namespaced = "kind: CiliumNetworkPolicy, metadata: {name: p, namespace: shop}, spec: {endpointSelector: "
		everywhere = "kind: CiliumClusterwideNetworkPolicy, metadata: {name: p}, spec: {endpointSelector: "
	)
	for name, tc := range map[string]struct {
		namespace, priority, policy string
		selected, essential         bool
	}{
		"no policy":         {},
		"its labels":        {policy: namespaced + "{matchLabels: {app: web}}" + deny, selected: true},
		"other labels":      {policy: namespaced + "{matchLabels: {app: db}}" + deny},
		"a volatile label":  {policy: namespaced + "{matchLabels: {job-name: once}}" + deny, selected: true},
		"an invalid policy": {policy: namespaced + "{matchExpressions: [{key: app, operator: Near}]}" + deny, selected: true},
		"its account": {
			policy: namespaced + "{matchLabels: {io.cilium.k8s.policy.serviceaccount: web}}" + deny, selected: true,
		},
		"its namespace's labels": {
			policy: everywhere + "{matchLabels: {io.cilium.k8s.namespace.labels.team: a}}" + deny, selected: true,
		},
		"audit mode": {
			policy: "kind: CiliumClusterwideNetworkPolicy, metadata: {name: p, annotations: {" +
				policy.AuditAnnotation + ": 'true'}}, spec: {endpointSelector: {}" + deny,
		},
		"a tenant's priority class": {priority: "system-node-critical"},
		"kube-system":               {namespace: "kube-system"},
		"critical in kube-system":   {namespace: "kube-system", priority: "system-cluster-critical", essential: true},
		"a listed namespace":        {namespace: "storage", essential: true},
	} {
		// The tenant annotates everything that it may own.
		meta := metav1.ObjectMeta{
			Namespace: cmp.Or(tc.namespace, "shop"), Annotations: map[string]string{AnnotationBootNamespaces: "shop"},
			Labels: map[string]string{"app": "web", "job-name": "once"},
		}
		pod := &corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{ServiceAccountName: "web", PriorityClassName: tc.priority}}
		own := &corev1.Namespace{ObjectMeta: meta}
		system := &corev1.Namespace{}
		own.Labels = map[string]string{"team": "a"}
		system.Annotations = map[string]string{AnnotationBootNamespaces: "x, storage"}
		var policies []unstructured.Unstructured
		if tc.policy != "" {
			policies = make([]unstructured.Unstructured, 1)
			if err := yaml.Unmarshal([]byte("{apiVersion: cilium.io/v2, "+tc.policy+"}"), &policies[0].Object); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		got, err := bootPod("east", pod, own, system, policies)
		if err != nil || (got.Selected != "") != tc.selected || got.Essential != tc.essential {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestPodsWaitForADenyingClusterNetworkPolicy(t *testing.T) {
	const item = `{"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy",
		"metadata": {"name": "%d"}, "spec": {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}},
		"egress": [{"action": %q, "to": [{"networks": ["0.0.0.0/0"]}]}]}}`

	for actions, waits := range map[string]bool{"Accept": false, "Accept Deny": true} {
		var items []string
		for i, action := range strings.Fields(actions) {
			items = append(items, fmt.Sprintf(item, i, action))
		}

		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !strings.HasSuffix(r.URL.Path, "/v1alpha2/clusternetworkpolicies") {
				http.NotFound(w, r)
				return
			}

			page := items
			if r.URL.Query().Has("limit") {
				page = items[:1]
			}
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "List", "items": [%s]}`, strings.Join(page, ","))
		}))
		defer server.Close()
		b := &Boot{cluster: "east", dynamic: dynamic.NewForConfigOrDie(&rest.Config{Host: server.URL})}

		if has, err := b.HasPolicies(t.Context()); err != nil || has != waits {
			t.Errorf("%s: pods need the agent: %v, %v", actions, has, err)
		}

		objects, err := b.listPolicies(t.Context(), "shop", 0)
		if err != nil {
			t.Fatal(err)
		}
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "shop"}}
		got, err := bootPod("east", pod, new(corev1.Namespace), new(corev1.Namespace), objects)
		if err != nil || (got.Selected != "") != waits {
			t.Errorf("%s: %+v, %v", actions, got, err)
		}
	}
}
