// Package tunnelapi serves the encryption between nodes in the agent's API: the state of
// each tunnel, the packets that encryption has dropped, and the rotation of keys.
package tunnelapi

import (
	"context"
	"net/http"
	"slices"

	"github.com/cilium/statedb"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
)

// API serves the tunnels of one node.
type API struct {
	Tables     *table.Tables
	Encryption Encryption
	// Drops returns the datapath's counters.
	Drops func() ([]datapath.Drop, error)
}

// Encryption manages node-to-node encryption.
type Encryption interface {
	State(txn statedb.ReadTxn) api.Encryption
	Rotate(ctx context.Context) (key identity.TunnelKey, joined bool, err error)
}

// Register adds the routes, and the tunnels in the metrics and in a support bundle.
func (s *API) Register(r *sections.Registry) {
	r.AddRoutes(func(mux *http.ServeMux) {
		sections.List(mux, api.PathEncryption, s.encryption)
		mux.HandleFunc("POST "+api.PathRotate, s.rotate)
	})

	r.AddReadings(func(readings *sections.Readings) (err error) {
		readings.Encryption, _, err = s.encryption()
		return err
	})
	r.AddToBundle(func(_ context.Context, b *sections.Bundle) { sections.AddList(b, "encryption", s.encryption) })
}

// encryptionDrops lists the drop reasons related to encryption.
var encryptionDrops = []string{
	datapath.DropNoNode, datapath.DropUnencrypted, datapath.DropCleartext, datapath.DropNotVXLAN,
	datapath.DropUnknownNode,
}

// encryption returns the state of encryption between this node and the others.
func (s *API) encryption() (api.Encryption, []<-chan struct{}, error) {
	drops, err := s.Drops()
	out := s.Encryption.State(s.Tables.DB.ReadTxn())
	if err != nil {
		out.Problems = append(out.Problems, "cannot read the drop counters: "+err.Error())
	}
	for _, d := range drops {
		if slices.Contains(encryptionDrops, d.Reason) {
			out.Drops = append(out.Drops, api.BPFDrop{
				Reason: d.Reason, Direction: d.Direction, Packets: d.Packets, Bytes: d.Bytes,
			})
		}
	}
	return out, nil, nil
}

// rotate handles requests to rotate this node's key.
func (s *API) rotate(w http.ResponseWriter, r *http.Request) {
	// The rotation must proceed even if the client disconnects.
	key, joined, err := s.Encryption.Rotate(context.WithoutCancel(r.Context()))
	api.Answer(w, api.RotateResult{Key: key.Key, Joined: joined}, err)
}
