package detect

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/k8s/install/options"
	"causeway/lb/gateway/envoyconfig"
)

// EnvoyResources are the resources of Cilium's Envoy configurations.
var EnvoyResources = []string{envoyconfig.Resource, envoyconfig.ClusterwideResource}

// CheckEnvoyConfigs rejects an installation in which nothing would enforce the Envoy
// configurations. It finds none that the user cannot list.
func (det Detector) CheckEnvoyConfigs(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeChained {
		return nil
	}
	for _, resource := range EnvoyResources {
		gvr := schema.GroupVersionResource{Group: envoyconfig.Group, Version: envoyconfig.Version, Resource: resource}
		list, err := det.api.Dynamic.Resource(gvr).List(ctx, metav1.ListOptions{Limit: 1})
		if err != nil || len(list.Items) == 0 {
			continue
		}

		first := &list.Items[0]
		if first.Object["status"] != nil {
			continue
		}
		if found, err := det.FindCilium(ctx); found != nil || err != nil {
			continue
		}
		return fmt.Errorf("%s objects, such as %s, would not be enforced, and neither would their access controls: "+
			"in chained mode, Causeway leaves them to Cilium, whose CRD they have, but Cilium was not found: "+
			"save them, delete the CRD %s.%s, repeat this command and apply them again",
			first.GetKind(), first.GetName(), resource, envoyconfig.Group)
	}
	return nil
}
