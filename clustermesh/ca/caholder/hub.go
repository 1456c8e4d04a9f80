package caholder

import (
	"net/http"

	"causeway/observe/api"
)

func (s Routes) setRelay(w http.ResponseWriter, r *http.Request) {
	var req api.RelayRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if s.SetRelay == nil {
		api.Answer(w, nil, api.Missing("this server cannot be a hub"))
		return
	}
	api.Answer(w, struct{}{}, s.SetRelay(r.Context(), r.PathValue("name"), req.Allow))
}
