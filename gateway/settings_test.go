package gateway

import (
	"strings"
	"testing"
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
