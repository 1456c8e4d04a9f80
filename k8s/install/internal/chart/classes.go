package chart

import (
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/lb/gateway"
)

// GatewayClass is not in the chart, which cannot create it before its CRD exists.
func GatewayClass() kube.Entry {
	e := kube.OfKind(naming.GatewayGroup+"/v1", "GatewayClass")
	e.SetName(gateway.ClassName)
	e.SetLabels(naming.Labels(naming.ControllerComponent))
	e.Object["spec"] = map[string]any{"controllerName": gateway.ControllerName}
	return e
}
