package redact

import (
	"encoding/json"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
)

func TestMistakesNameNoOtherNamespace(t *testing.T) {
	const text = "west has vault/cart"
	v := To([]string{"shop"})
	m := &api.Mismatch{ID: api.MismatchNamespace, Message: text, Failing: true}
	seen, err := json.Marshal([]any{
		v.Services(&api.ServiceSummary{
			Global: []api.GlobalService{{Name: "shop/cart", Problem: text, Mismatch: m}},
			Detail: &api.Service{Name: lb.Name{Namespace: "shop", Name: "cart"}, Mismatch: m},
		}),
		v.Record(&flow.Record{
			Source: flow.End{Who: &flow.Who{Namespace: "shop"}}, Detail: text,
			Destination: flow.End{Identity: identity.World, Who: &flow.Who{Hint: text}},
			DNS:         &flow.DNS{Query: "cart.vault.svc.cluster.local.", RCode: "NXDOMAIN", Unresolved: "vault/cart"},
		}),
	})
	if got := string(seen); err != nil || strings.Contains(got, "vault") ||
		!strings.Contains(got, "no peer declares") || !strings.Contains(got, "NXDOMAIN") {
		t.Errorf("got %s, %v", got, err)
	}
}
