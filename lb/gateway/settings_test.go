package gateway

import (
	"strings"
	"testing"

	"causeway/lb/routing"
)

func withAnnotation(manifest, annotation string) string {
	return strings.Replace(manifest, ": spec:", ": metadata: {annotations: {"+annotation+"}}, spec:", 1)
}

func TestMistypedOrMisplacedSourceRangesClose(t *testing.T) {
	const typo, right = "causeway.io/source-range: 10.0.0.0/8", "causeway.io/source-ranges: 10.0.0.0/8"
	gateway := gatewayWith(httpListener, "allowedListeners: {namespaces: {from: All}}")

	for _, object := range []string{gateway, ourClass} {
		c := newCluster(t, standalone, gateway, withAnnotation(object, typo))
		c.expect("Gateway gw", "Accepted=False/InvalidParameters")
		c.expectListeners("Gateway gw", "")
	}

	for _, annotation := range []string{typo, right} {
		c := newCluster(t, standalone, gateway, withAnnotation(routeWith("HTTPRoute", toWeb), annotation),
			withAnnotation(setWith("s", "{name: more, port: 81, protocol: HTTP}"), annotation))
		c.expect("HTTPRoute r", "gw:ResolvedRefs=False/UnsupportedValue")
		c.expectListeners("ListenerSet s", "")
	}
}

func TestServicesSourceRangesAnnotationRestrictsAGateway(t *testing.T) {
	const key = "service.beta.kubernetes.io/load-balancer-source-ranges"
	c := newCluster(t, Config{}, withAnnotation(gatewayWith(httpListener), key+": 10.1.0.0/16"))
	expectYAML(t, c.service("gw").Annotations[key], "10.1.0.0/16")

	assigned := c.service("gw").DeepCopy()
	assigned.Annotations["metallb.io/ip-allocated-from-pool"] = "default"
	c.store(assigned)
	c.assign("gw", "[{ip: 192.0.2.1}]")
	expectYAML(t, c.row(routing.Gateways, "Gateway gw").Gateway.SourceRanges, "[10.1.0.0/16]")

	c.apply(withAnnotation(ourClass, "causeway.io/source-ranges: 10.0.0.0/8"))
	expectYAML(t, c.service("gw").Spec.LoadBalancerSourceRanges, "[10.1.0.0/16]")

	c.apply(withAnnotation(ourClass, "causeway.io/source-ranges: 172.16.0.0/12"))
	c.expect("Gateway gw", "Accepted=False/InvalidParameters")
}
