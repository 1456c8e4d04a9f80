package workloads

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/identity/spiffe/svid"
	"causeway/internal/helmvalues"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// problemSet holds one problem per source. It is safe for concurrent use.
type problemSet struct {
	log      *slog.Logger
	bySource sync.Map
}

// set records a source's problem. One that replaces another keeps its start.
func (s *problemSet) set(source string, p problem.Problem) {
	p.Since = time.Now()
	if before, had := s.bySource.Load(source); had {
		p.Since = before.(problem.Problem).Since
	} else {
		s.log.Warn("workload identity is impaired", "problem", p.Message())
	}
	s.bySource.Store(source, p)
}

// setDetail is set for a problem without a remedy. An empty detail clears the source.
func (s *problemSet) setDetail(source, detail string) {
	if detail == "" {
		s.clear(source)
		return
	}
	s.set(source, problem.New(problem.WorkloadIdentity, "%s", detail))
}

func (s *problemSet) clear(source string) { s.bySource.Delete(source) }

func (s *problemSet) has(source string) bool {
	_, ok := s.bySource.Load(source)
	return ok
}

func (s *problemSet) list() (all problem.List) {
	for _, p := range s.bySource.Range {
		all = append(all, p.(problem.Problem))
	}
	return all.Sorted()
}

// Problems describes failures that keep pods from getting SVIDs or bundles.
func (s *Server) Problems() problem.List {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problemsLocked()
}

func (s *Server) problemsLocked() problem.List {
	problems := s.problems.list()
	if warning := s.trust.latest.RenewalProblem; warning != "" && !s.problems.has("authority") {
		problems = append(problems, problem.New(problem.WorkloadIdentity, "SVIDs are still issued, but %s", warning))
	}
	var failing, incomplete []string
	for _, p := range s.callers.pods {
		// A denial is the pod's problem, and a broken authority is reported above.
		if p.failure != nil && !errors.Is(p.failure, svid.ErrDenied) && !s.problems.has("authority") {
			failing = append(failing, fmt.Sprintf("%s/%s: %v", p.Namespace, p.Name, p.failure))
		}
		if name := s.trust.latest.OmittedNames[p.UID]; name != "" && p.credential != nil {
			incomplete = append(incomplete, fmt.Sprintf("%s for pod %s/%s", name, p.Namespace, p.Name))
		}
	}
	if len(incomplete) > 0 {
		problems = append(problems, problem.New(problem.WorkloadIdentity,
			"SVIDs lack DNS names that the workload CA's name constraints forbid, such as %s",
			slices.Min(incomplete)).
			Fix("use a CA that permits them"))
	}
	if len(failing) > 0 {
		problems = append(problems, problem.New(problem.WorkloadIdentity,
			"SVIDs cannot be issued or renewed for %d of this node's pods, such as %s",
			len(failing), slices.Min(failing)))
	}
	return problems
}

// rejectedBundles returns the problems with peers' bundles, by cluster.
func (s *Server) rejectedBundles() map[string]string {
	rejected := map[string]string{}
	for _, p := range s.problems.list() {
		if p.Subject.Kind == problem.Cluster {
			rejected[p.Subject.Name] = p.Message()
		}
	}
	return rejected
}

// Status returns the node's SVIDs and bundles, without keys.
func (s *Server) Status() api.WorkloadIdentity {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := api.WorkloadIdentity{
		TrustDomain: s.trust.domain, CAExpires: s.trust.latest.Expires,
		Rotating: s.trust.latest.Rotating, NewCASignsFrom: s.trust.latest.Switch,
		Issued: s.certs.issued, Failed: s.certs.failed, UnknownCallers: s.callers.unknownCallers,
		OverLimit:       s.callers.overLimit,
		CARenewalError:  s.trust.latest.RenewalProblem,
		Problems:        s.problemsLocked().Messages(),
		RejectedBundles: s.rejectedBundles(),
	}
	out.JWTIssuer = s.trust.latest.JWTIssuer
	out.JWTIssued = s.tokens.issued
	out.JWTFailed = s.tokens.failed
	// Keys that the authority has not just confirmed must not be published as current.
	if keys := s.trust.latest.Bundle.JWTKeys; len(keys) > 0 && !s.problems.has("authority") {
		jwks, _ := svid.JWKS(keys) // They are RSA keys.
		out.JWKS = string(jwks)
	}
	for _, cluster := range slices.Sorted(maps.Keys(s.trust.bundles)) {
		if b := s.trust.bundles[cluster]; !strings.HasPrefix(cluster, foreignPrefix) {
			out.Bundles = append(out.Bundles, api.TrustBundle{
				Cluster: cluster, TrustDomain: b.Domain, Roots: rootsOf(b),
			})
		}
	}
	out.Federated = slices.Clone(s.trust.foreign)
	for _, p := range s.callers.pods {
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
	disabled := func() error {
		return api.Unsupported("workload identity is not enabled: %v, or set workloadIdentity.enabled "+
			"in the agent configuration", helmvalues.Run("workload-identity", ""))
	}
	mux.HandleFunc("GET "+api.PathWorkloadIdentity, func(w http.ResponseWriter, _ *http.Request) {
		if s == nil {
			api.Answer(w, nil, disabled())
			return
		}
		api.Answer(w, s.Status(), nil)
	})
	mux.HandleFunc("GET "+api.PathTrustBundles, func(w http.ResponseWriter, _ *http.Request) {
		if s == nil {
			api.Answer(w, nil, disabled())
			return
		}
		s.trust.serveBundles(w)
	})
	mux.HandleFunc("POST "+api.PathWorkloadCARotate, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case s == nil:
			api.Answer(w, nil, disabled())
		case s.cfg.Rotate == nil:
			api.Answer(w, nil, api.Unsupported("on Kubernetes, agents cannot rotate the workload CA: "+
				"set the annotation causeway.io/rotate of the Secret causeway-workload-ca to a new value"))
		default:
			err := s.cfg.Rotate(r.Context())
			s.trust.refreshTrust(r.Context())
			api.Answer(w, s.Status(), err)
		}
	})
}
