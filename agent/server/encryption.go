package server

import (
	"context"
	"net/http"
	"slices"

	"causeway/agent/api"
	"causeway/datapath"
)

// encryptionDrops are the reasons for drops that have to do with encryption.
var encryptionDrops = []string{datapath.DropNoNode, datapath.DropUnencrypted, datapath.DropCleartext, datapath.DropNotVXLAN, datapath.DropUnknownNode}

// encryption shows how packets between this node and the others are encrypted.
func (s *Server) encryption() (api.Encryption, []<-chan struct{}, error) {
	drops, err := s.Datapath.Drops()
	out := s.Encryption.State(s.read())
	if err != nil {
		out.Problems = append(out.Problems, "cannot read the drop counters: "+err.Error())
	}
	for _, d := range drops {
		if slices.Contains(encryptionDrops, d.Reason) {
			out.Drops = append(out.Drops, api.BPFDrop{Reason: d.Reason, Direction: d.Direction, Packets: d.Packets, Bytes: d.Bytes})
		}
	}
	return out, nil, nil
}

// rotate answers requests to change this node's key.
func (s *Server) rotate(w http.ResponseWriter, r *http.Request) {
	// The change has to be finished whether or not who asked for it waits.
	key, joined, err := s.Encryption.Rotate(context.WithoutCancel(r.Context()))
	api.Answer(w, api.RotateResult{Key: key.Key, Joined: joined}, err)
}
