package migrate

import (
	"context"
	"reflect"
	"strings"
	"testing"

	"causeway/k8s/manifestfile"
)

func TestHandoverInput(t *testing.T) {
	r, err := Files(context.Background(), []string{"-"}, manifestfile.Options{Stdin: strings.NewReader(`
cluster: {name: east, id: 3}
clustermesh: {useAPIServer: true, defaultGlobalNamespace: false}
ipam: {operator: {clusterPoolIPv4PodCIDRList: [10.1.0.0/16, 10.3.0.0/16]}}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop, annotations: {clustermesh.cilium.io/global: "true"}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, annotations: {io.cilium/global-service: "true"}}
---
apiVersion: cilium.io/v2
kind: CiliumEnvoyConfig
metadata: {name: global, namespace: shop}
spec: {backendServices: [{name: web}]}
---
apiVersion: cilium.io/v2
kind: CiliumEnvoyConfig
metadata: {name: local, namespace: shop}
spec: {backendServices: [{name: web, namespace: other}]}
`)}, Options{})
	if err != nil {
		t.Fatal(err)
	}
	want := Mesh{
		Cluster: "east", Namespaces: []string{"shop"}, Proxies: []string{"CiliumEnvoyConfig shop/global"},
		InstallFlags: strings.Fields(`--cluster-id=3 --cluster-name=east --encryption=off --mode=chained
			--pod-cidr=10.1.0.0/16,10.3.0.0/16 --wireguard-ports=51881,51882 --route-by-address=true --standby=true`),
	}
	if !reflect.DeepEqual(r.Mesh, want) {
		t.Errorf("got  %+v\nwant %+v", r.Mesh, want)
	}
}
