package workloads

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/internal/trust/svid"
)

// Problems describes failures that keep pods from getting SVIDs or bundles.
func (s *Server) Problems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problemsLocked()
}

func (s *Server) problemsLocked() []string {
	problems := slices.Sorted(maps.Values(s.problems))
	if warning := s.trust.RenewalProblem; warning != "" && s.problems["authority"] == "" {
		problems = append(problems, "SVIDs are still issued, but "+warning)
	}
	var failing []string
	for _, p := range s.pods {
		// A denial is the pod's problem, and a broken authority is reported above.
		if p.failure != nil && !errors.Is(p.failure, svid.ErrDenied) && s.problems["authority"] == "" {
			failing = append(failing, fmt.Sprintf("%s/%s: %v", p.Namespace, p.Name, p.failure))
		}
	}
	if len(failing) > 0 {
		problems = append(problems, fmt.Sprintf(
			"SVIDs cannot be issued or renewed for %d of this node's pods, such as %s",
			len(failing), slices.Min(failing)))
	}
	return problems
}

// Status returns the node's SVIDs and bundles, without keys.
func (s *Server) Status() api.WorkloadIdentity {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := api.WorkloadIdentity{
		TrustDomain: s.domain, CAExpires: s.trust.Expires, Rotating: s.trust.Rotating, NewCASignsFrom: s.trust.Switch,
		Issued: s.counts.issued, Failed: s.counts.failed, UnknownCallers: s.counts.unknownCallers,
		OverLimit:      s.counts.overLimit,
		CARenewalError: s.trust.RenewalProblem,
		Problems:       s.problemsLocked(),
	}
	out.JWTIssuer, out.JWTIssued, out.JWTFailed = s.trust.JWTIssuer, s.counts.tokensIssued, s.counts.tokensFailed
	// Keys that the authority has not just confirmed must not be published as current.
	if keys := s.trust.Bundle.JWTKeys; len(keys) > 0 && s.problems["authority"] == "" {
		jwks, _ := svid.JWKS(keys) // They are RSA keys.
		out.JWKS = string(jwks)
	}
	for _, cluster := range slices.Sorted(maps.Keys(s.bundles)) {
		if b := s.bundles[cluster]; !strings.HasPrefix(cluster, foreignPrefix) {
			out.Bundles = append(out.Bundles, api.TrustBundle{
				Cluster: cluster, TrustDomain: b.Domain, Roots: rootsOf(b),
			})
		}
	}
	out.Federated = slices.Clone(s.foreign)
	for _, p := range s.pods {
		one := api.SVID{Pod: p.Namespace + "/" + p.Name}
		if c := p.credential; c != nil {
			one.ID, one.Expires = c.id, c.expires()
		}
		if p.failure != nil {
			one.Error = p.failure.Error()
		}
		if p.renewing {
			out.SVIDs = append(out.SVIDs, one)
		}
	}
	slices.SortFunc(out.SVIDs, func(a, b api.SVID) int { return cmp.Compare(a.Pod, b.Pod) })
	return out
}

func rootsOf(b svid.Bundle) (roots []api.TrustRoot) {
	for _, root := range b.Roots {
		roots = append(roots, api.TrustRoot{SHA256: fmt.Sprintf("%x", sha256.Sum256(root.Raw)), Expires: root.NotAfter})
	}
	return roots
}

// Handle registers the handlers of "clustermesh svid". s is nil if workload
// identity is disabled.
func (s *Server) Handle(mux *http.ServeMux) {
	disabled := api.Unsupported("workload identity is not enabled: " +
		"run clustermesh upgrade --workload-identity, or set workloadIdentity.enabled in the agent configuration")
	mux.HandleFunc("GET "+api.PathWorkloadIdentity, func(w http.ResponseWriter, _ *http.Request) {
		if s == nil {
			api.Answer(w, nil, disabled)
			return
		}
		api.Answer(w, s.Status(), nil)
	})
	mux.HandleFunc("GET "+api.PathTrustBundles, func(w http.ResponseWriter, _ *http.Request) {
		if s == nil {
			api.Answer(w, nil, disabled)
			return
		}
		s.serveBundles(w)
	})
	mux.HandleFunc("POST "+api.PathWorkloadCARotate, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case s == nil:
			api.Answer(w, nil, disabled)
		case s.cfg.Rotate == nil:
			api.Answer(w, nil, api.Unsupported("on Kubernetes, agents cannot rotate the workload CA: "+
				"set the annotation causeway.io/rotate of the Secret causeway-workload-ca to a new value"))
		default:
			err := s.cfg.Rotate(r.Context())
			s.refreshTrust(r.Context())
			api.Answer(w, s.Status(), err)
		}
	})
}
