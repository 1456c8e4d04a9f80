package install

import (
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// This file gives the test-bed the objects of single features, for clusters whose agents and
// controller do not run in pods.

// NodeAPIObjects returns the ConfigMap and RBAC objects of the node API.
func NodeAPIObjects(namespace string) []runtime.Object {
	return featureObjects(namespace, "controller/node-api.yaml")
}

// WorkloadIdentityObjects returns the workload CA's empty Secret and the
// controller's access to it.
func WorkloadIdentityObjects(namespace string) []runtime.Object {
	return featureObjects(namespace, "controller/workload-identity.yaml")
}

// TLSInspectionObjects returns the root CA's empty Secret and the controller's
// permissions for TLS inspection.
func TLSInspectionObjects(namespace string) []runtime.Object {
	return featureObjects(namespace, "controller/tls-inspection.yaml")
}

// CSIDriverObjects returns the CSIDriver of the SVID volume, with its default name.
func CSIDriverObjects() []runtime.Object { return featureObjects(DefaultNamespace, "csi-driver.yaml") }

// GatewayClasses returns the GatewayClass and the IngressClass as YAML documents.
// The former requires [GatewayCRDs] to be established.
func GatewayClasses() []byte {
	objects, err := kube.Entries(featureObjects(DefaultNamespace, "controller/gateway.yaml"))
	utilruntime.Must(err)
	objects = slices.DeleteFunc(objects, func(e kube.Entry) bool { return e.GetKind() != "IngressClass" })

	text, err := kube.Documents(append([]kube.Entry{chart.GatewayClass()}, objects...))
	utilruntime.Must(err)
	return text
}

func featureObjects(namespace, file string) []runtime.Object {
	o := options.Options{Namespace: namespace}
	o.Gateway.Enabled = true
	o.WorkloadIdentity.Enabled = true
	o.TLSInspection.Enabled = true

	objects, err := chart.Render(o, nil, file)
	utilruntime.Must(err) // The template is embedded, and the options are fixed.
	return objects
}
