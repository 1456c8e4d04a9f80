package caholder

import (
	"net/http"

	"causeway/internal/clusterlabels"
	"causeway/observe/api"
)

func (s Routes) setLabels(w http.ResponseWriter, r *http.Request) {
	var req api.PeerLabels
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	switch labels, err := clusterlabels.NewClusterLabels(req.Labels); {
	case err != nil:
		api.Answer(w, nil, api.Invalid("%w", err))
	case s.Access == nil:
		api.Answer(w, nil, api.Missing("this server cannot assign labels"))
	default:
		api.Answer(w, req, s.Access.SetLabels(r.Context(), r.PathValue("name"), labels))
	}
}
