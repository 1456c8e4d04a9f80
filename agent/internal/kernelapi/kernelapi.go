// Package kernelapi serves the datapath in the agent's API: the entries of the BPF maps,
// with names from the tables, and the counters of dropped packets. It changes nothing.
package kernelapi

import (
	"context"
	"net/http"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// API serves the datapath of one node.
type API struct {
	Tables   *table.Tables
	Channels *peers.Channels
	Datapath Datapath
	// Device is the VXLAN device's name.
	Device         string
	ConntrackDrops func() (host.ConntrackDrops, error)
	// PolicyDrops lists the flows that policies have denied.
	PolicyDrops func() ([]api.PolicyFlow, error)
}

// Datapath reads datapath state from the kernel.
type Datapath interface {
	Attach() string
	Drops() ([]datapath.Drop, error)
	Flows() ([]datapath.Flow, error)
	ListAddresses() ([]datapath.AddressEntry, error)
	ListFrontends() ([]datapath.FrontendEntry, error)
}

// Register adds the routes, and the datapath's sections.
func (s *API) Register(r *sections.Registry) {
	r.AddRoutes(func(mux *http.ServeMux) {
		sections.List(mux, api.PathBPFLB, s.bpfLB)
		sections.List(mux, api.PathBPFAddr, s.bpfAddresses)
		sections.List(mux, api.PathBPFDrops, s.explainedDrops)
		sections.List(mux, api.PathFlows, s.flows)
	})

	r.AddToStatus(func(status *api.Status) {
		status.Datapath.Attach = s.Datapath.Attach()
		status.Datapath.Device = s.Device
	})
	r.AddReadings(func(readings *sections.Readings) (err error) {
		readings.Drops, _, err = s.bpfDrops()
		return err
	})
	r.AddToBundle(s.fillBundle)
}

func (s *API) fillBundle(_ context.Context, b *sections.Bundle) {
	read := s.Tables.DB.ReadTxn()
	sections.AddList(b, "maps/lb", sections.UpToLimit(s.Tables.Targets.NumObjects(read), s.bpfLB))
	sections.AddList(b, "maps/addresses", sections.UpToLimit(s.Tables.Addresses.NumObjects(read), s.bpfAddresses))
	sections.AddList(b, "maps/drops", s.bpfDrops)
	b.AddJSON("maps/summary", map[string]any{"attach": s.Datapath.Attach()}, nil)
}
