package caholder

import (
	"context"
	"net/http"

	"causeway/internal/scope"
	"causeway/observe/api"
)

// EditScopeFunc is [peering.Service.EditScope].
type EditScopeFunc = func(ctx context.Context, peer string, edit func(*scope.Scope)) (scope.Scope, error)

func (s Routes) setScope(w http.ResponseWriter, r *http.Request) {
	var req api.SetScopeRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if s.EditScope == nil {
		api.Answer(w, nil, api.Missing("this server cannot change scopes"))
		return
	}
	var before scope.Scope
	now, err := s.EditScope(r.Context(), r.PathValue("name"), func(current *scope.Scope) {
		before = *current
		if !req.KeepExport {
			*current = current.WithExport(req.Scope.Export)
		}
		if !req.KeepImport {
			current.Import = req.Scope.Import
		}
	})
	api.Answer(w, api.ChangedScope{Scope: now, Widened: now.Beyond(before)}, err)
}
