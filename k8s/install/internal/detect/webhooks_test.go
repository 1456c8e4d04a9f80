package detect

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
)

func TestWebhookWarnings(t *testing.T) {
	const pods = "rules: [{operations: [CREATE], apiGroups: [''], resources: [pods]}], "
	except := func(namespace string) string {
		return pods + "namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [" + namespace + "]}]}"
	}
	for fields, want := range map[string]bool{
		except("kube-system"):                                                                   true,
		except(naming.DefaultNamespace):                                                         false,
		pods + "failurePolicy: Ignore":                                                          false,
		pods + "clientConfig: {url: 'https://a.test'}":                                          false,
		pods + "objectSelector: {matchLabels: {inject: sidecar}}":                               false,
		pods + "objectSelector: {matchLabels: {app.kubernetes.io/component: store}}":            true,
		pods + "namespaceSelector: {matchExpressions: [{key: exempt, operator: DoesNotExist}]}": false,
		"rules: [{operations: ['*'], apiGroups: ['*'], resources: ['*']}]":                      true,
		"rules: [{operations: [CREATE], apiGroups: [''], resources: [pods/eviction]}]":          false,
	} {
		for _, resource := range []string{"mutatingwebhookconfigurations", "validatingwebhookconfigurations"} {
			c := detectorOf(t, map[string]string{
				resource:                "[{metadata: {name: engine}, webhooks: [{name: policy.test, " + fields + "}]}]",
				naming.DefaultNamespace: "{apiVersion: v1, kind: Namespace, metadata: {labels: {exempt: 'true'}}}",
			})
			got := strings.Join(c.WebhookWarnings(t.Context(), sample.Minimal()), "")
			if strings.Contains(got, "policy.test") != want {
				t.Errorf("%s with %s: %q", resource, fields, got)
			}
		}
	}
}
