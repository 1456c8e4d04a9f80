package agent

import (
	"context"
	"log/slog"
	"net/http"

	"causeway/clustermesh"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// uninstallPart tells the peers that this node is about to lose its tunnel. They cannot tell that
// from an outage, and would keep sending their pods' packets for its IP there. It is not saved, so
// a new agent takes it back.
type uninstallPart struct {
	noClose
	log *slog.Logger
	own *clustermesh.Own
}

func (p *uninstallPart) Start(_ context.Context, r *runner) error {
	r.api.AddRoute("POST "+api.PathUninstall, p.serveUninstall)
	return nil
}

func (p *uninstallPart) serveUninstall(w http.ResponseWriter, r *http.Request) {
	p.log.Info("telling the peers that this node is being uninstalled")
	p.own.SetUninstalled(r.Context())

	wait.Sleep(r.Context(), minShutdownWait)
	api.Answer(w, struct{}{}, nil)
}
