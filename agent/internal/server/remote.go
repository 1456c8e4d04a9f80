package server

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path"
	"strings"

	"causeway/observe/api"
)

// readerRoutes is everything that the ClusterRole causeway-reader may request,
// apart from listing the keyring. A new route is denied until it is added here
// and to docs/use/security.md.
var readerRoutes = []string{
	"GET " + api.PathStatus,
	"GET " + api.PathNodes,
	"GET " + api.PathMembers,
	"GET " + api.PathPeers,
	"GET " + api.PathPeers + "/{name}" + api.PathPeerVisible,
	"GET " + api.PathEndpoints,
	"GET " + api.PathIdentities,
	"GET " + api.PathAddresses,
	"GET " + api.PathServices,
	"GET " + api.PathServiceSummary,
	"GET " + api.PathHistory,
	"GET " + api.PathFlows,
	"GET " + api.PathBPFLB,
	"GET " + api.PathBPFAddr,
	"GET " + api.PathBPFDrops,
	"GET " + api.PathEncryption,
	"GET " + api.PathCerts,
	"GET " + api.PathCNI,
	"GET " + api.PathMetrics,
	"GET " + api.PathL7,
	"GET " + api.PathPolicies,
	"GET " + api.PathPolicyDrops,
	"GET " + api.PathPolicyRules,
	"GET " + api.PathGateways,
	"GET " + api.PathGlobalDNS,
	"GET " + api.PathWorkloadIdentity,
	"GET " + api.PathTrustBundles,
	"GET " + api.PathDNSDelegation,
	"POST " + api.PathGatewayExplain,
	"POST " + api.PathPolicyExplain,
	"POST " + api.PathPolicyTry,
	"POST " + api.PathTroubleshoot,
	"POST " + api.PathServices + "/{namespace}/{name}/try",
}

// ServeRemote serves the API to users outside this node until ctx is done: to
// operators if mayChange is set, and otherwise to readers.
func (s *Server) ServeRemote(ctx context.Context, listener net.Listener, mayChange bool) error {
	return serve(ctx, listener, authorize(newHandler(s), mayChange))
}

// ReaderAPI returns the routes of readers, for callers that are authenticated.
func (s *Server) ReaderAPI() http.Handler { return authorize(newHandler(s), false) }

// authorize passes on the requests that a remote user may make.
func authorize(next http.Handler, mayChange bool) http.Handler {
	if !mayChange {
		next = readOnly(next)
	}
	next = withoutFlows(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if nodeOnly(r) {
			api.Answer(w, nil, api.Forbidden("%s %s is only available on the node itself", r.Method, r.URL.Path))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// withoutFlows rejects the flow routes for every role: the relay would write
// their streams to the Kubernetes API server's etcd.
func withoutFlows(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p := path.Clean(r.URL.Path); p == api.PathObserve || strings.HasPrefix(p, api.PathObserve+"/") {
			api.Answer(w, nil, api.Forbidden("flows are not served through the relay: "+
				"reading them requires the RBAC permission \"create pods/exec\" on the agents' pods"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// nodeOnly reports whether a request refers to files on the node, which only
// the node's root user may do.
func nodeOnly(r *http.Request) bool {
	return r.Method != http.MethodGet &&
		(r.URL.Path == api.PathEndpoints || strings.HasPrefix(r.URL.Path, api.PathEndpoints+"/"))
}

// readOnly enforces readerRoutes. It uses a ServeMux, like the API itself, so
// that both interpret a path in the same way.
func readOnly(next http.Handler) http.Handler {
	deny := func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, api.Forbidden("%s %s requires the ClusterRole causeway-operator", r.Method, r.URL.Path))
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/", deny)
	for _, route := range readerRoutes {
		mux.Handle(route, next)
	}
	mux.HandleFunc("POST "+api.PathKeyring, func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(io.LimitReader(r.Body, api.MaxBody))
		var request api.KeyringRequest
		if err != nil || json.Unmarshal(body, &request) != nil || request.Action != "list" {
			deny(w, r)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		next.ServeHTTP(w, r)
	})
	return mux
}
