package manifest

import (
	"encoding/json"
	"errors"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/upgrade"
	"causeway/internal/yamlfile"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/gateway/routepolicy"
)

// parseGatewayObject returns an object in the preferred version of its kind.
func parseGatewayObject(o *Object) (gateway.Object, error) {
	k := supported()[o.Kind]

	// A file from "kubectl get" has a status and metadata of another cluster.
	fields := o.fields()
	delete(fields, "status")
	fields["apiVersion"] = k.APIVersion()
	text, _ := json.Marshal(fields) // It was decoded from JSON.
	if k.Group == gatewayv1.GroupName {
		text = upgrade.RouteSessions(text)
	}

	object := objects.NewObject(k.APIVersion(), k.Name)
	if err := yamlfile.Decode(text, object); err != nil {
		return nil, err
	}

	problems := []error{gateway.Unimplemented(object).Err()}
	if policy, is := object.(*routepolicy.RoutePolicy); is {
		_, ignored, fatal := routepolicy.Parse(policy.Spec)
		problems = slices.Concat(problems, ignored, []error{fatal})
	}

	delete(o.meta.Annotations, corev1.LastAppliedConfigAnnotation)
	*object.(metav1.ObjectMetaAccessor).GetObjectMeta().(*metav1.ObjectMeta) = metav1.ObjectMeta{
		Namespace: o.ID.Namespace, Name: o.ID.Name, Labels: o.meta.Labels, Annotations: o.meta.Annotations,
	}
	return object, errors.Join(problems...)
}
