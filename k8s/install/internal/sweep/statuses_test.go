package sweep

import (
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/naming"
)

func TestUninstallKeepsOtherControllersStatus(t *testing.T) {
	manages := func(manager, fields string) string {
		return "{manager: " + manager + ", fieldsV1: {'f:status': {" + fields + "}}},"
	}
	const address = "{loadBalancer: {ingress: [{ip: 192.0.2.1}]}}"
	for name, tc := range map[string]struct{ managers, status, want string }{
		"our Ingress":     {manages(naming.Controller, "'f:loadBalancer': {}"), address, "null"},
		"another Ingress": {manages("traefik", "'f:loadBalancer': {}"), address, address},
		"shared route": {
			manages(naming.Controller, "'f:parents': {}"),
			"{parents: [{controllerName: causeway.io/gateway-controller}, {controllerName: other}]}",
			"{parents: [{controllerName: other}]}",
		},
		"shared export": {
			manages("causeway.io", `'f:conditions': {'k:{"type":"Ready"}': {}}`) +
				manages("other", `'f:conditions': {'k:{"type":"Valid"}': {}}`),
			"{conditions: [{type: Ready}, {type: Valid}]}", "{conditions: [{type: Valid}]}",
		},
		"our policy": {
			manages(naming.Agent, "'f:conditions': {}"), "{conditions: [{type: Valid}, {type: shared.causeway.io/a}]}", "null",
		},
		"Cilium's policy": {
			manages(naming.Agent, "'f:conditions': {}"),
			"{conditions: [{type: causeway.io/Valid, status: 'True'}, {type: Valid}]}", "{conditions: [{type: Valid}]}",
		},
	} {
		o := &unstructured.Unstructured{Object: kubetest.Decoded[map[string]any](t,
			"{metadata: {managedFields: ["+tc.managers+"]}, status: "+tc.status+"}")}
		changed := removeOwnStatus(o)
		if got := jsontree.Text(o.Object["status"]); got != jsontree.Text(kubetest.Decoded[any](t, tc.want)) || changed != (tc.status != tc.want) {
			t.Errorf("%s: got %s (changed: %t), want %s", name, got, changed, tc.want)
		}
	}
}
