package server

import (
	"context"
	"net/http"
	"slices"

	"causeway/datapath"
	"causeway/observe/api"
)

// encryptionDrops lists the drop reasons related to encryption.
var encryptionDrops = []string{
	datapath.DropNoNode, datapath.DropUnencrypted, datapath.DropCleartext, datapath.DropNotVXLAN,
	datapath.DropUnknownNode,
}

// encryption returns the state of encryption between this node and the others.
func (s *Server) encryption() (api.Encryption, []<-chan struct{}, error) {
	drops, err := s.Datapath.Drops()
	out := s.Encryption.State(s.read())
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
func (s *Server) rotate(w http.ResponseWriter, r *http.Request) {
	// The rotation must proceed even if the client disconnects.
	key, joined, err := s.Encryption.Rotate(context.WithoutCancel(r.Context()))
	api.Answer(w, api.RotateResult{Key: key.Key, Joined: joined}, err)
}
