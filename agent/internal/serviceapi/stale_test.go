package serviceapi

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/observe/overview"
)

func TestAStrangerAtABackendsIPIsExplained(t *testing.T) {
	s := &API{}
	s.Tables = tabletest.New(t)
	tables := s.Tables
	backend := tabletest.Backend("east", 1, "10.1.1.5")
	backend.Endpoint = "default/shop-0"
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
	tabletest.Put(t, tables, tables.Addresses,
		identity.Address{Cluster: "east", Prefix: netip.PrefixFrom(backend.Address, 32), Endpoint: "other/tenant"})
	txn := tables.DB.WriteTxn(tables.Backends, tables.Stale)
	_ = table.PutBackend(txn, tables, backend)
	txn.Commit()

	service := &api.Service{
		Name: backend.Service, Declared: tables.ServicesNamed(s.Tables.DB.ReadTxn(), backend.Service),
		Stale: s.staleBackends(s.Tables.DB.ReadTxn(), backend.Service),
	}
	tries := []api.Try{{Cluster: "east", Address: "10.1.1.5:8080"}}
	s.rejectStrangers(service.Name, tries)

	steps := map[string]overview.Step{}
	for _, step := range overview.Walk(service, tries) {
		steps[step.What] = step
	}
	for what, want := range map[string]string{
		"backends":          "no longer have those IPs",
		overview.StepUnused: "default/shop-0 at 10.1.1.5 in east: its IP now belongs to pod other/tenant",
		"connection":        "it is not pod default/shop-0",
	} {
		if step := steps[what]; !strings.Contains(step.Detail, want) || step.OK != (what == overview.StepUnused) {
			t.Errorf("step %s is %+v, want %q", what, step, want)
		}
	}
}
