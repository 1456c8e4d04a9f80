package server

import (
	"encoding/json"
	"net/http"

	"causeway/agent/api"
)

// maxBackup bounds what is read of a backup, in bytes: a store of 65,000 identities and as many services has less.
const maxBackup = 256 << 20

func (s *Server) backup(w http.ResponseWriter, r *http.Request) {
	b, err := s.Store.Backup(r.Context())
	api.Answer(w, b, err)
}

func (s *Server) restore(w http.ResponseWriter, r *http.Request) {
	var b api.Backup
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBackup)).Decode(&b); err != nil {
		api.Answer(w, nil, api.Invalid("invalid backup: %w", err))
		return
	}
	done, err := s.Store.Restore(r.Context(), b, r.URL.Query().Get("overwrite") == "true")
	api.Answer(w, done, err)
}
