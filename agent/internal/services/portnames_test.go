package services

import (
	"fmt"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/k8s/manifest"
	"causeway/kvstore/fake"
)

func TestServiceCannotServeAPortThatAPolicyMisses(t *testing.T) {
	const application = `{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {selector: {app: shop}, ports: [{port: 80, targetPort: admin}]}}
---
{apiVersion: v1, kind: Pod, metadata: {labels: {app: shop}}, spec: {containers: [{ports: [{name: admin, containerPort: 9000}]}]}}`
	const deny = `{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: deny},
  spec: {endpointSelector: {}, ingressDeny: [{toPorts: [{ports: [{port: admin}]}]}]}}`

	for namespace, rejected := range map[string]bool{"default": true, "other": false} {
		s := newServices(t, fake.NewMemory())
		set, err := manifest.ParseRequest(strings.NewReader(deny),
			manifest.Options{Parts: manifest.Policies, Cluster: "east", Namespace: namespace})
		if err != nil {
			t.Fatal(err)
		}
		tabletest.Put(t, s.Tables, s.Tables.Documents, set.Policies...)

		_, err = s.Apply(t.Context(), []byte(application))
		if (err != nil) != rejected || strings.Contains(fmt.Sprint(err), "use the number 9000") != rejected {
			t.Errorf("with a policy in %s: %v", namespace, err)
		}
	}
}
