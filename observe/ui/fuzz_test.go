package ui

import (
	"bytes"
	"encoding/json"
	"testing"

	"causeway/observe/flow"
)

func FuzzQuery(f *testing.F) {
	f.Add("service=shop/web&port=80&http-status=5xx&http-path=^/a&to-name=*.test&namespace=shop")
	f.Add("from-ip=10.0.0.0/8&label=app%3Dweb&node=east/n1")
	f.Add("east/shop/web%2F1")
	f.Fuzz(func(t *testing.T, raw string) {
		if v, err := parseVertex(raw); v == nil && err == nil && raw != "" {
			t.Errorf("the selection %q is ignored", raw)
		}
		values, _ := parseQuery(raw)
		s, err := parseFilters(values)
		if err != nil {
			return
		}
		sent, _ := json.Marshal(s.query.Query)
		if _, err := flow.ReadQuery(bytes.NewReader(sent)); err != nil && len(sent) < flow.MaxQuerySize && !bytes.Contains(sent, []byte(`\ufffd`)) {
			t.Errorf("the agent rejects %s: %v", sent, err)
		}
	})
}
