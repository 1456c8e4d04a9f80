package objects

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/lb/gateway"
)

func FuzzManifest(f *testing.F) {
	fuzzdoc.Run(f, []string{`
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop, labels: {a: b}}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
---
{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: p}, spec: {maxBodySize: 1Mi}}`,
		`{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {a: YQ==}}]}`,
	}, func(t *testing.T, text []byte) {
		all, _ := parse(text, "shop")
		for _, o := range all {
			stored, _ := json.Marshal(o)
			if _, err := decode(idOf(o), stored); err != nil || cmp.Or(o.GetNamespace(), "shop") != "shop" {
				t.Errorf("stored as %s: %v", stored, err)
			}
		}
	})
}

func parse(text []byte, namespace string) ([]gateway.Object, error) {
	return readFile(httptest.NewRequest(http.MethodPost, "/?namespace="+namespace, bytes.NewReader(text)))
}
