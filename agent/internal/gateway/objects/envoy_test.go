package objects

import (
	"testing"

	"causeway/kvstore"
)

func TestApplyNamesRejectedEnvoyFieldsOnce(t *testing.T) {
	withStore(t, func(t *testing.T, store *kvstore.Memory) {
		a := startAgent(t, store, always)
		a.expect("POST", "", `{apiVersion: cilium.io/v2, kind: CiliumClusterwideEnvoyConfig, metadata: {name: admin},
  spec: {resources: [{"@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration, name: unused}]}}`,
			"CiliumClusterwideEnvoyConfig/admin created [it is not served: spec: services is required: "+
				"a listener can only receive the traffic of a Service]")
	})
}
