package objects

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table/tabletest"
	"causeway/kvstore/fake"
	"causeway/lb/globaldns"
)

func TestAppliedGatewaysDeclareNames(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := &testAgent{T: t, Objects: New(Config{
			Tables: tabletest.New(t), Store: store, Cluster: "east", Ready: always, DNSZones: []string{"g.test"},
			Log: slog.New(slog.DiscardHandler),
		})}
		done := make(chan error)
		go func() { done <- a.Objects.Run(t.Context()) }()
		t.Cleanup(func() { <-done })
		synctest.Wait()
		declared := func() (all string) {
			entries, err := store.List(t.Context(), globaldns.DeclarationsPrefix)
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range entries {
				all += string(e.Value)
			}
			return all
		}

		annotated := strings.Replace(gatewayYAML, "namespace: infra}", `namespace: infra, annotations: {
  causeway.io/global-dns: "true", causeway.io/global-dns-hosts: "shop.g.test,shop.example.com"}}`, 1)
		a.expect("POST", "", annotated, "outside the global DNS zones (g.test): shop.example.com")
		if got := declared(); !strings.Contains(got, "shop.g.test") || strings.Contains(got, "example.com") {
			t.Errorf("declared: %s", got)
		}
		a.expect("POST", "", gatewayYAML, "Gateway/infra/web")
		if got := declared(); got != "" {
			t.Errorf("without the annotation: %s", got)
		}
	})
}
