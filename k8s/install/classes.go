package install

import (
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/k8s/install/internal/kube"
	"causeway/lb/gateway"
)

// GatewayClasses returns the GatewayClass and the IngressClass as YAML documents.
// The former requires [GatewayCRDs] to be established.
func GatewayClasses() []byte {
	text, err := documents([]kube.Entry{gatewayClass(), ingressClass()})
	utilruntime.Must(err) // They hold only strings.
	return text
}

func gatewayClass() kube.Entry {
	return class(gatewayGroup+"/v1", "GatewayClass", map[string]any{"controllerName": gateway.ControllerName})
}

func ingressClass() kube.Entry {
	return class("networking.k8s.io/v1", "IngressClass", map[string]any{"controller": gateway.IngressControllerName})
}

func class(apiVersion, kind string, spec map[string]any) kube.Entry {
	e := kube.OfKind(apiVersion, kind)
	e.SetName(gateway.ClassName)
	e.SetLabels(labels(controllerComponent))
	e.Object["spec"] = spec
	return e
}
