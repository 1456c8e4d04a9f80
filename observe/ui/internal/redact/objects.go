package redact

import (
	"cmp"
	"slices"
	"strings"

	"causeway/internal/problem"
	"causeway/internal/validate"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// adminOnly replaces an agent's message, which may name any namespace.
const adminOnly = "The details require permission to list pods in all namespaces."

// Status keeps the state of nodes and links, the user's troubled Services, and the IDs
// of the problems that concern the mesh or name one of the user's objects.
func (v View) Status(from *api.Status) *api.Status {
	s := listed(from)
	if s == nil {
		return nil
	}
	s.Services = v.events(s.Services)

	for _, p := range plainProblems(from) {
		if !problem.KindOf(p.ID).OfMesh && !v.isNamedIn(p.Message) {
			continue
		}

		// Their number could count another namespace's objects, so only one of a kind stays.
		shown := api.Problem{ID: p.ID, Message: adminOnly, Degraded: p.Degraded, Cluster: p.Cluster, Since: p.Since}
		if f := from.Findings; f != nil && len(f.Silent) > 0 && p.ID == problem.Unknown && !p.Degraded {
			shown.Message = "No answer from " + f.SilentNames() + "."
		}
		known := func(o api.Problem) bool { return o.ID == p.ID && o.Degraded == p.Degraded && o.Cluster == p.Cluster }
		if !slices.ContainsFunc(s.ProblemDetails, known) {
			s.AddProblems(shown)
		}
	}
	s.OK = len(s.Problems) == 0
	return s
}

// plainProblems leaves out the nodes that a cluster's messages end with. CLUSTER/NODE would pass
// for an object in a namespace that is named like the cluster.
func plainProblems(s *api.Status) (all []api.Problem) {
	if s.Findings == nil {
		return s.ProblemDetails
	}
	for _, cause := range incident.Of(s).Causes {
		all = append(all, cause.Problems()...)
	}
	return all
}

func (v View) isNamedIn(message string) bool {
	return slices.ContainsFunc(strings.Fields(message), func(word string) bool {
		word = strings.TrimLeft(word, `("`)
		return v.owns(word) || v.ownsID(word)
	})
}

// Services keeps the user's Services.
func (v View) Services(from *api.ServiceSummary) *api.ServiceSummary {
	s := listed(from)
	if s == nil {
		return nil
	}
	s.Global = keep(s.Global, func(g api.GlobalService) bool { return v.owns(g.Name) })
	s.Others = keep(s.Others, v.owns)
	for i, g := range s.Global {
		if hideNamesake(g.Mismatch) {
			s.Global[i].Problem = g.Mismatch.Message
		}

		// A row's error may name a conflicting Service.
		if frontend := cmp.Or(g.FailedFrontend, failedFrontendOf06(g.Problem)); frontend != "" {
			s.Global[i].Problem = frontend + " could not be applied: " + adminOnly
		}
	}
	if s.Detail == nil || !v.Has(s.Detail.Name.Namespace) {
		s.Detail = nil
		return s
	}
	hideNamesake(s.Detail.Mismatch)
	for i := range s.Detail.Frontends {
		replace(&s.Detail.Frontends[i].Status.Error)
	}
	for i := range s.Detail.Backends {
		replace(&s.Detail.Backends[i].Status.Error)
	}
	return s
}

// hideNamesake removes a mismatch's reference to a Service in another namespace,
// and reports whether it had one.
func hideNamesake(m *api.Mismatch) bool {
	if m == nil || m.ID != api.MismatchNamespace {
		return false
	}
	m.ID = api.MismatchNotGlobal
	m.Message = "no backend is ready, and no peer declares it as global in this namespace"
	return true
}

// replace replaces a message, if there is one.
func replace(message *string) {
	if *message != "" {
		*message = adminOnly
	}
}

// Policies keeps the user's policies. Cluster-wide ones are hidden.
func (v View) Policies(from api.PolicyStatus) api.PolicyStatus {
	s := listed(from)
	s.Policies = keep(s.Policies, func(p api.Policy) bool { return v.Has(p.Namespace) })
	s.Waiting = s.WaitingNodes
	if s.Waiting == nil {
		s.Waiting = waitingNodesOf06(from.Waiting)
	}
	s.Problems = nil
	for _, p := range s.Policies {
		if p.Refused != "" {
			s.Problems = append(s.Problems, p.Ref.String()+": "+p.Refused)
		} else if slices.ContainsFunc(from.Problems, func(m string) bool { return mentions(m, p.Ref.String()) }) {
			s.Problems = append(s.Problems, p.Ref.String()+" has a problem. "+adminOnly)
		}
	}
	return s
}

func mentions(message, name string) bool {
	return strings.Contains(message, name+":") || strings.Contains(message+" ", name+" ")
}

// mayExplain reports whether an end of a question is a pod or Service of the user's.
// The verdict for an IP would say whose it is.
func (v View) mayExplain(end string) bool {
	parts := strings.Split(end, "/") // CLUSTER/NAMESPACE/POD or service/NAMESPACE/NAME
	if len(parts) != 3 || slices.Contains([]string{"node", "ingress", "pod"}, parts[0]) {
		return false
	}
	return v.Has(parts[1]) && validate.Name("cluster", parts[0]) == nil
}

// Answers keeps the verdicts, and the deciding policies if they are the user's.
func (v View) Answers(from []api.PolicyAnswer) []api.PolicyAnswer {
	answers := listed(from)
	for i := range answers {
		for _, side := range []*api.PolicySide{&answers[i].Egress, &answers[i].Ingress} {
			side.Node, _, _ = strings.Cut(side.Node, "/")
			_, name, _ := strings.Cut(side.Policy, " ")
			if !v.owns(name) {
				side.Policy = ""
				side.Rule = ""
			}
			side.Why = strings.TrimSpace(side.Policy + " " + side.Rule)
			if side.Why == "" {
				side.Why = adminOnly
			}
		}
	}
	return answers
}
