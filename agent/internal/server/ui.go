package server

import (
	"context"
	"net"
	"net/http"

	"causeway/observe/api"
)

// ServeUI serves [api.UIRoutes] until ctx is done. The listener must authenticate
// its clients.
func (s *Server) ServeUI(ctx context.Context, listener net.Listener) error {
	return serve(ctx, listener, onlyUIRoutes(newHandler(s)))
}

func onlyUIRoutes(next http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, api.Forbidden("%s %s is not available to the shared UI", r.Method, r.URL.Path))
	})
	for _, route := range api.UIRoutes() {
		mux.Handle(route, next)
	}
	return mux
}
