package globaldns

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzDecode(f *testing.F) {
	id := ID{Namespace: "shop", Kind: "Gateway", Name: "edge"}
	key := DocumentsPrefix("east") + id.Path()
	const seed = `{"cluster":"east","namespace":"shop","kind":"Gateway","name":"edge",
"created":"2026-01-01T00:00:00+23:00","addresses":["192.0.2.1"],"nodeAt":{"192.0.2.1":"n1"},"hosts":[
{"name":"a.g.test","ready":"local","shortfall":5,"nodes":[["n1"]],"split":{"failover":["east","west"]}}]}`
	fuzzdoc.Run(f, []string{seed, strings.Replace(seed, "+23", "+24", 1)}, func(t *testing.T, value []byte) {
		if d, err := DecodeDocument("east", key, value); err == nil {
			if _, err := DecodeDocument("east", key, d.Without(map[string]bool{"n1": true}).Encode()); err != nil {
				t.Error(err)
			}
		}
		if d, err := DecodeDeclaration(DeclarationsPrefix+id.Path(), value); err == nil {
			if _, err := DecodeDeclaration(d.Key(), d.Encode()); err != nil {
				t.Error(err)
			}
		}
	})
}
