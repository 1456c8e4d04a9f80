package install

import (
	"maps"

	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/internal/routepolicy"
)

// routePolicyDefinition is an ordinary object, like [peeringDefinition]. It does
// not depend on the gateway's option, because turning that off would delete the
// policies, and turning it on again would serve their targets without them.
func routePolicyDefinition() runtime.Object {
	all, err := parseDefinitions(routepolicy.Definition)
	utilruntime.Must(err) // It is embedded.
	merged := all[0].GetLabels()
	maps.Copy(merged, labels(""))
	all[0].SetLabels(merged)
	all[0].SetAnnotations(retainAnnotations())
	return all[0].Unstructured
}
