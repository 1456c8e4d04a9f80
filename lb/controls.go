package lb

import (
	"fmt"
	"slices"
	"strings"

	"causeway/internal/validate"
)

// An access control is enforced on the client's node. So a cluster publishes which
// kinds its shared ports have and how strict they are. A peer uses their backends
// only while its own are at least as strict. Secrets are not published.

// Controls is a sorted, comma-separated set of kinds of access control, named as
// in a RoutePolicy. It is a string to keep ports comparable.
type Controls string

const (
	// ControlClosed stands for an access control that is invalid or not yet known.
	ControlClosed = "closed"
	// RouteControl is the prefix of a kind that is part of a mesh route or an Envoy
	// configuration, and so does not apply to gateways.
	RouteControl = "route."

	maxControls = 1024 // bytes
)

func (c Controls) kinds() []string {
	return strings.FieldsFunc(string(c), func(r rune) bool { return r == ',' })
}

// With returns the union of two sets.
func (c Controls) With(more Controls) Controls {
	all := append(c.kinds(), more.kinds()...)
	slices.Sort(all)
	return Controls(strings.Join(slices.Compact(all), ","))
}

// missingFrom returns the kinds that has does not cover.
func (c Controls) missingFrom(has Controls) Controls {
	own := has.kinds()
	return Controls(strings.Join(slices.DeleteFunc(c.kinds(), func(kind string) bool {
		return slices.Contains(own, kind) || slices.Contains(own, strings.TrimPrefix(kind, RouteControl))
	}), ","))
}

// check accepts unknown kinds, which nothing covers.
func (c Controls) check() error {
	invalid := func(kind string) bool { return !validate.IsSubdomain(strings.ToLower(kind)) }
	if len(c) > maxControls || slices.ContainsFunc(c.kinds(), invalid) {
		return fmt.Errorf("access controls %s are not a list of names", validate.Quote(string(c)))
	}
	return nil
}

// Access describes this cluster's access controls for one service. Ports are named
// as in [PortKey].
type Access struct {
	Ports    map[string]Controls
	Settings map[string]ControlSettings
	// Guarded is set if an access control names the service. Seen then lists the
	// ports for which the controller has decided whether it applies.
	Guarded bool
	Seen    []string
}

func (a Access) pending(port string) bool { return a.Guarded && !slices.Contains(a.Seen, port) }

func (a Access) required(p ServicePort) Controls {
	if a.pending(p.key()) {
		return ControlClosed
	}
	return a.Ports[p.key()]
}

// WithControls returns a local declaration with the controls that peers must have.
// A derived Service also gets those of the Service that it exports.
func (s Service) WithControls(accessOf func(Name) Access) Service {
	var own, source Access
	export, exported := s.Export()
	if s.Shared {
		own = accessOf(s.Name)
	}
	if name, _ := s.DerivedOf(); s.Shared && exported {
		source = accessOf(name)
	}

	s.Ports = slices.Clone(s.Ports)
	for i := range s.Ports {
		p := &s.Ports[i]
		p.Controls, p.ControlSettings = own.required(*p), own.Settings[p.key()]
		for _, e := range export.Ports {
			if e.Name != p.Name {
				continue
			}

			port := ServicePort{Name: e.Name, Port: e.Port}
			settings, _ := source.Settings[port.key()].list()
			p.Controls = p.Controls.With(source.required(port))
			p.ControlSettings = p.ControlSettings.With(settings...)
		}

		p.ControlSettings = p.ControlSettings.within(maxControlSettings / len(s.Ports))
	}
	return s
}

// HasControls reports whether peers need an access control for any port.
func (s Service) HasControls() bool {
	return slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return p.Controls != "" })
}

// lacks returns the controls that keep this cluster from using the backends of one
// of owner's ports. If weaker is set, it has those kinds, but with weaker settings.
func (v ServiceView) lacks(owner *Service, p ServicePort) (kinds Controls, weaker bool) {
	if p.Controls == "" || owner.Cluster == v.Self {
		return "", false
	}

	if missing := p.Controls.missingFrom(v.Access.Ports[p.key()]); missing != "" {
		return missing, false
	}

	kinds = p.ControlSettings.unmetBy(v.Access.Settings[p.key()], p.Controls)
	return kinds, kinds != ""
}

// mayUse reports whether this cluster has the controls for one of owner's ports.
func (v ServiceView) mayUse(owner *Service, p ServicePort) bool {
	kinds, _ := v.lacks(owner, p)
	return kinds == ""
}

// Withheld is a peer's port whose backends this cluster does not use, because it
// lacks some of the peer's access controls.
type Withheld struct {
	Cluster string `json:"cluster"`
	// Service is the name that users know: that of a derived Service's ServiceImport.
	Service Name     `json:"service"`
	Port    string   `json:"port"`
	Missing Controls `json:"missing"`
	// Client is the cluster that lacks them.
	Client string `json:"client"`
	// Weaker means that it has those kinds, but that their settings admit more.
	Weaker bool `json:"weaker,omitempty"`
}

// String gives the cause and the fix.
func (w Withheld) String() string {
	text := fmt.Sprintf("the backends of service %s port %s in %s are not used, because ",
		w.Service, w.Port, w.Cluster)
	kinds := Controls(strings.ReplaceAll(string(w.Missing), RouteControl, "")).With("").kinds()
	if slices.Contains(kinds, ControlClosed) {
		return text + "its access control there is invalid or not applied yet: see the status of " + w.Cluster
	}
	if w.Weaker {
		return text + fmt.Sprintf("the settings of %s in %s admit requests that %s may reject: "+
			"apply the same or stricter settings in %[2]s", strings.Join(kinds, " and "), w.Client, w.Cluster)
	}
	return text + fmt.Sprintf("%s requires %s, which %s does not enforce: apply the same access control in %[3]s",
		w.Cluster, strings.Join(kinds, " and "), w.Client)
}

// Withheld lists the peers' ports whose backends [Targets] omits.
func (v ServiceView) Withheld() (all []Withheld) {
	for i := range v.Declared {
		s := &v.Declared[i]
		for _, p := range s.Ports {
			missing, weaker := v.lacks(s, p)
			if missing == "" || !s.Shared || !v.merged(s) {
				continue
			}
			name, derived := s.DerivedOf()
			if !derived {
				name = s.Name
			}
			all = append(all, Withheld{s.Cluster, name, p.key(), missing, v.Self, weaker})
		}
	}
	return all
}

// withheldClusters returns [Frontend.Withheld] for a port.
func withheldClusters(all []Withheld, port string) string {
	var clusters []string
	for _, w := range all {
		if w.Port == port {
			clusters = append(clusters, w.Cluster)
		}
	}
	return strings.Join(clusters, ",")
}
