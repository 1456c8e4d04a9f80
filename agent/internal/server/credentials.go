package server

import (
	"net/http"

	"causeway/internal/helmvalues"
	"causeway/observe/api"
)

// rejectCredentials explains where nodes' credentials are managed.
func (s *Server) rejectCredentials(w http.ResponseWriter, _ *http.Request) {
	err := api.Forbidden("a node cannot manage nodes' credentials: " +
		"run this command with --context, or on a machine that runs clustermesh kvstore")
	if s.Credentials != nil && s.Credentials().Mode == api.CredentialsShared {
		err = api.Conflict("the nodes of cluster %s share one credential: "+
			"migrate with %v, or without Kubernetes restart clustermesh kvstore with --node-credentials",
			s.Node.Cluster, helmvalues.Option("node-credentials", ""))
	}
	api.Answer(w, nil, err)
}
