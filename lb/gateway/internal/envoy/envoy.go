// Package envoy translates the spec of a CiliumEnvoyConfig or
// CiliumClusterwideEnvoyConfig to routing rows, without I/O.
//
// It reads the JSON itself, by the rules of protobuf's JSON mapping. Envoy's
// generated packages would cost memory in every process, and cannot name a field
// as the user spelled it. Reading a field is what allows it: after the
// translation, each field that nothing has read is rejected by its path.
package envoy

import (
	"cmp"
	"fmt"
	"slices"

	"causeway/lb"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/routing"
)

// Limits of one object. They bound the work of the controller and of each proxy.
const (
	maxSpec     = 512 << 10 // bytes of JSON
	maxString   = 4096      // bytes, except in a data source
	maxRules    = 1000
	maxRegexes  = 500
	maxRows     = 32
	maxFindings = 20 // of each severity
)

// Port is a TCP port of a Service.
type Port struct {
	routing.ServicePort
	Number int32
}

// Resolver follows an object's references. It checks that they are permitted,
// and its errors are shown to the object's owner.
type Resolver interface {
	// Frontends returns the ports of a Service that is to be redirected.
	Frontends(service lb.Name) ([]Port, error)
	// Ports returns the ports of a backend Service.
	Ports(service lb.Name) ([]Port, error)
	// Port finds a Service's port by its number or name.
	Port(service lb.Name, port string) (Port, error)
	// Certificate checks a Secret's key pair, and returns the ID of its row.
	Certificate(secret lb.Name) (routing.ID, error)
	// CAs returns a Secret's CA certificates in PEM.
	CAs(secret lb.Name) (string, error)
}

// Options has what the translation shares with that of the other APIs.
type Options struct {
	Resolver        Resolver
	CheckRegex      func(pattern string) error
	CheckPath       func(path string) error
	CheckHeaderEdit func(name, value string) error
}

// Result is a translated object.
type Result struct {
	// Targets are the Service ports that the object redirects, or would if it were
	// not rejected.
	Targets []Target
	// Services are those in spec.services, whether or not they exist.
	Services []lb.Name
	// Routes have no ID and no parents. They and Users are empty if the object is
	// rejected.
	Routes []routing.Route
	Users  []routing.Users
	// Guards is set if the object has an access control or, if it is rejected, may
	// have one.
	Guards bool
	// Rejected keeps the whole object from being served. Approximated fields are
	// served with a difference, and Unresolved ones refer to something unusable.
	Rejected, Approximated, Unresolved []envoyconfig.Finding
}

// Target is a redirected Service port.
type Target struct {
	Port
	// Path is its entry in spec.services.
	Path string
	// Route is an index of [Result.Routes].
	Route int
}

// translation is the state of one call of [Translate].
type translation struct {
	Options
	Result
	id routing.ID

	listeners []*node
	// routeConfigs and clusterNodes have those resources by name.
	routeConfigs, clusterNodes map[string]*node
	clusters                   map[string]*cluster
	// backendPorts has the ports that spec.backendServices lists.
	backendPorts map[lb.Name][]string
	targetIndex  map[routing.ServicePort]int
	missedPorts  []missedPort
	// patterns has the result of checking each regular expression.
	patterns map[string]error

	// frontend is the port whose row is being built, and byFrontend is set once
	// that row depends on it.
	frontend   Port
	byFrontend bool
	// These count towards the limits, across rows.
	rules, regexes, bytes int
}

// Translate translates the spec of the object with that ID.
func Translate(id routing.ID, spec []byte, o Options) Result {
	t := &translation{
		Options: o, id: id, routeConfigs: map[string]*node{}, clusterNodes: map[string]*node{},
		clusters: map[string]*cluster{}, backendPorts: map[lb.Name][]string{},
		targetIndex: map[routing.ServicePort]int{}, patterns: map[string]error{},
	}
	root := t.parse(spec)
	entries := t.readServices(root)
	if len(spec) > maxSpec {
		root.reject("it has %d bytes, and the limit is %d: split the object", len(spec), maxSpec)
	}
	if len(spec) > maxSpec || len(entries) > maxServices {
		for _, e := range entries {
			for _, port := range e.ports {
				t.addTarget(e, Target{Port: port, Path: e.node.path()})
			}
		}
	} else {
		t.readResources(root)
		t.buildRoutes(entries)
		root.audit()
	}
	if len(t.Rejected) > 0 {
		t.Routes, t.Users, t.Approximated, t.Guards = nil, nil, nil, mayGuard(root)
	} else {
		t.Guards = slices.ContainsFunc(t.Routes, func(r routing.Route) bool { return r.Restricts() })
	}
	return t.Result
}

// note adds a finding to a list, once.
func note(list *[]envoyconfig.Finding, f envoyconfig.Finding) {
	if len(*list) < maxFindings && !slices.Contains(*list, f) {
		*list = append(*list, f)
	}
}

// buildRoutes translates each listener for the ports that are redirected to it.
func (t *translation) buildRoutes(entries []serviceEntry) {
	type key struct {
		listener *node
		frontend Port // zero if the row serves any
	}
	built := map[key]int{}
	used := map[*node]bool{}
	for _, e := range entries {
		listener := t.listenerOf(e)
		for _, port := range e.ports {
			index, known := built[key{listener: listener}]
			own := key{listener, Port{routing.ServicePort{Port: port.Port}, port.Number}}
			if !known {
				index, known = built[own]
			}
			if !known && listener != nil {
				index = len(t.Routes)
				used[listener] = true
				t.addRoute(listener, port)
				if !t.byFrontend {
					own = key{listener: listener}
				}
				built[own] = index
			}
			t.addTarget(e, Target{Port: port, Path: e.node.path(), Route: index})
		}
	}
	// The others are checked too, so that findings do not depend on which
	// Services exist.
	routes := t.Routes
	for _, listener := range t.listeners {
		if !used[listener] {
			t.addRoute(listener, Port{})
		}
		if !slices.ContainsFunc(entries, func(e serviceEntry) bool { return t.listenerOf(e) == listener }) {
			listener.approximate("no entry of spec.services uses this listener, so it has no effect")
		}
	}
	if slices.ContainsFunc(t.Routes, func(r routing.Route) bool { return r.Restricts() }) {
		t.rejectMissedPorts()
	}
	t.Routes = routes
	// As in Envoy, resources that nothing refers to have no effect.
	for _, resources := range []map[string]*node{t.routeConfigs, t.clusterNodes} {
		for _, n := range resources {
			n.done = n.done || !n.referenced
		}
	}
}

func (t *translation) addRoute(listener *node, frontend Port) {
	t.frontend = frontend
	t.byFrontend = false
	if len(t.Routes) >= maxRows {
		listener.reject("the object needs more than %d combinations of a listener and a port: split it", maxRows)
		return
	}
	t.Routes = append(t.Routes, t.listener(listener))
}

func (t *translation) addTarget(e serviceEntry, target Target) {
	if i, known := t.targetIndex[target.ServicePort]; !known {
		t.targetIndex[target.ServicePort] = len(t.Targets)
		t.Targets = append(t.Targets, target)
	} else if t.Targets[i].Route != target.Route {
		e.node.reject("%s redirects port %d to another listener", t.Targets[i].Path, target.Number)
	}
}

// listenerOf returns the listener of an entry, or nil.
func (t *translation) listenerOf(e serviceEntry) *node {
	for _, l := range t.listeners {
		if e.listener == "" || t.localName(e.listener) == t.localName(l.get("name").text()) {
			return l
		}
	}
	problem := "spec.resources has no Listener"
	if e.listener != "" {
		problem += fmt.Sprintf(" named %.64q", e.listener)
	}
	cmp.Or(e.node.get("listener"), e.node).complain("%s", problem)
	return nil
}
