package server

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"

	"causeway/agent/api"
)

// ServeFromAfar answers on a listener people who are not on this node, until ctx ends:
// those who may only look, or those who may change what Causeway does.
func (s *Server) ServeFromAfar(ctx context.Context, listener net.Listener, mayChange bool) error {
	handler := s.handler()
	return serve(ctx, listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case onNodeAlone(r):
			api.Answer(w, nil, api.Forbidden("%s %s can be asked on the node alone", r.Method, r.URL.Path))
		case !mayChange && !looks(r):
			api.Answer(w, nil, api.Forbidden("you may look, and change nothing: it takes the ClusterRole causeway-operator"))
		default:
			handler.ServeHTTP(w, r)
		}
	}))
}

// onNodeAlone: the request names files of the node, and its root's alone are meant.
func onNodeAlone(r *http.Request) bool {
	return r.Method != http.MethodGet && (r.URL.Path == api.PathEndpoints || strings.HasPrefix(r.URL.Path, api.PathEndpoints+"/"))
}

// looks tells whether a request changes nothing.
func looks(r *http.Request) bool {
	switch {
	case r.Method == http.MethodGet, r.URL.Path == api.PathTroubleshoot, strings.HasPrefix(r.URL.Path, api.PathServices+"/") && strings.HasSuffix(r.URL.Path, "/try"):
		return true
	case r.URL.Path == api.PathPolicyExplain, r.URL.Path == api.PathPolicyTry:
		return true
	case r.URL.Path == api.PathKeyring:
		body, err := io.ReadAll(io.LimitReader(r.Body, api.MaxBody))
		r.Body = io.NopCloser(bytes.NewReader(body))
		var asked api.KeyringRequest
		return err == nil && json.Unmarshal(body, &asked) == nil && asked.Action == "list"
	}
	return false
}
