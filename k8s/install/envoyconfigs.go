package install

import (
	"context"
	"encoding/json"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/internal/envoyconfig"
)

var envoyResources = []string{envoyconfig.Resource, envoyconfig.ClusterwideResource}

// envoySchema returns the schema of both Envoy kinds as JSON. It keeps the whole
// spec, so that the controller sees each misspelled field and can fail closed.
//
// The default status shows that nothing enforces an object until the controller
// does. It also tells the controller that the CRD is not Cilium's.
func envoySchema() string {
	condition := openAPI{"type": "object", "required": []string{"type", "status"}, "properties": properties{
		"type": stringSchema, "status": stringSchema, "reason": stringSchema, "message": stringSchema,
		"lastTransitionTime": {"type": "string", "format": "date-time"}, "observedGeneration": {"type": "integer"},
	}}
	status := openAPI{
		"type": "object", "properties": properties{"conditions": listOf(condition)},
		"default": map[string]any{"conditions": []map[string]string{{
			"type": "Accepted", "status": "Unknown", "reason": "Pending", "lastTransitionTime": "1970-01-01T00:00:00Z",
			"message": "It is not enforced until Causeway's controller accepts it, which needs the gateway feature",
		}}},
	}
	text, _ := json.Marshal(openAPI{ // It has only maps, lists and scalars.
		// Uninstall recognizes the CRD by the name in its description.
		"description": "Compatible with Cilium, served by Causeway. The status names the fields that are rejected.",
		"type":        "object", "required": []string{"spec"},
		"properties": properties{"spec": opaqueSchema, "status": status},
	})
	return string(text)
}

// envoyWarnings reports Envoy configurations that nothing would enforce. It
// reports none that the user cannot list.
func (det detector) envoyWarnings(ctx context.Context, o Options) (warnings []string) {
	if o.Gateway.Enabled && o.Mode != ModeChained {
		return nil
	}
	for _, resource := range envoyResources {
		gvr := schema.GroupVersionResource{Group: envoyconfig.Group, Version: envoyconfig.Version, Resource: resource}
		list, err := det.api.dynamic.Resource(gvr).List(ctx, metav1.ListOptions{Limit: 1})
		if err != nil || len(list.Items) == 0 {
			continue
		}
		first := &list.Items[0]
		var advice string
		switch {
		case o.Mode == ModeChained && first.Object["status"] == nil:
			if found, err := det.findCilium(ctx); found != nil || err != nil {
				continue
			}
			advice = "in chained mode, Causeway leaves them to Cilium, whose CRD they have, but Cilium was not " +
				"found: save them, delete the CRD, upgrade with the gateway enabled and apply them again"
		case !o.Gateway.Enabled:
			advice = "enable the gateway (--gateway, or gateway.enabled with Helm)"
		default:
			continue
		}
		warnings = append(warnings, fmt.Sprintf("%s objects, such as %s, are not enforced, and neither are their "+
			"access controls: %s", first.GetKind(), first.GetName(), advice))
	}
	return warnings
}
