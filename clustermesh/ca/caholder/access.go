package caholder

import (
	"context"
	"net/http"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/clusterlabels"
	"causeway/observe/api"
)

// Access is implemented by [peering.Decisions].
type Access interface {
	AwaitNodes(ctx context.Context, peer string) (nodepoll.Followed, error)
	Forget(ctx context.Context, peer string) (lifted string, err error)
	SetLabels(ctx context.Context, peer string, labels clusterlabels.ClusterLabels) error
	SetPodIPs(ctx context.Context, peer string, o peering.PodIPOptions) (peering.PodIPResult, error)
	TokenNotes(ctx context.Context, o tokens.Options) ([]string, error)
}

func (s Routes) awaitNodes(w http.ResponseWriter, r *http.Request) {
	if s.Access == nil {
		api.Answer(w, nil, api.Missing("this server cannot ask the nodes"))
		return
	}
	f, err := s.Access.AwaitNodes(r.Context(), r.PathValue("name"))
	api.Answer(w, api.Followed(f), err)
}

func (s Routes) forgetPeer(w http.ResponseWriter, r *http.Request) {
	if s.Access == nil {
		api.Answer(w, nil, api.Missing("this server does not remember former peers"))
		return
	}
	lifted, err := s.Access.Forget(r.Context(), r.PathValue("name"))
	api.Answer(w, api.ForgottenPeer{Lifted: lifted}, err)
}

func (s Routes) setPodIPs(w http.ResponseWriter, r *http.Request) {
	var req api.PodIPsRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if s.Access == nil {
		api.Answer(w, nil, api.Missing("this server cannot switch pod IPs"))
		return
	}
	now, err := s.Access.SetPodIPs(r.Context(), r.PathValue("name"), peering.PodIPOptions{
		Mode: addressplan.PodIPs(req.Mode), Finish: req.Finish, Force: req.Force, DryRun: req.DryRun,
	})
	api.Answer(w, api.PodIPs(now), err)
}
