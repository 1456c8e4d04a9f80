package envoy

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"causeway/lb"
)

const (
	maxServices  = 100
	maxResources = 500
)

// serviceEntry is an item of spec.services.
type serviceEntry struct {
	node     *node
	listener string
	ports    []Port
}

// readServices also finds the Services of a malformed spec, which may have to be
// closed.
func (t *translation) readServices(spec *node) (entries []serviceEntry) {
	spec.unsupported("a configuration applies on all nodes", "nodeSelector")
	list := spec.get("services")
	if list == nil || list.isEmptyList() {
		spec.complain("services is required: a listener can only receive the traffic of a Service")
		return nil
	}
	list.list(maxServices)
	items := list.items
	if list.fields != nil {
		items = []*node{list} // The "-" is missing.
	}
	for _, n := range items {
		e := serviceEntry{node: n, listener: n.get("listener").text()}
		service := t.serviceName(n)
		if t.id.Namespace != "" && service.Namespace != t.id.Namespace {
			n.get("namespace").reject("a CiliumEnvoyConfig redirects only the Services of its own namespace")
			service.Namespace = t.id.Namespace
		}
		if service.Name != "" {
			e.ports = t.frontends(n, service)
			t.Services = append(t.Services, service)
		}
		entries = append(entries, e)
	}
	for _, n := range spec.get("backendServices").list(maxResources) {
		service := t.serviceName(n)
		t.backendPorts[service] = append(t.backendPorts[service], n.get("number").texts(100)...)
	}
	return entries
}

func (t *translation) serviceName(entry *node) lb.Name {
	name := entry.need("name").text()
	if text, ok := entry.value.(string); ok {
		name = text // It is rejected, but names a Service.
	}
	return lb.Name{Namespace: cmp.Or(entry.get("namespace").text(), t.id.Namespace, "default"), Name: name}
}

// frontends returns the ports that an entry selects: all of them, unless it has
// a valid list.
func (t *translation) frontends(entry *node, service lb.Name) (ports []Port) {
	var numbers []int
	for _, item := range entry.get("ports").list(100) {
		numbers = append(numbers, item.number(0, 1, 65535))
	}
	all, err := t.Resolver.Frontends(service)
	if err != nil {
		entry.unresolved("it is not redirected: %v", err)
		return nil
	}
	if len(numbers) == 0 || slices.Contains(numbers, 0) {
		return all
	}
	for i, number := range numbers {
		if port, err := t.Resolver.Port(service, strconv.Itoa(number)); err != nil {
			entry.get("ports").items[i].unresolved("it is not redirected: %v", err)
			t.missedPorts = append(t.missedPorts, missedPort{entry, entry.get("ports").items[i], all})
		} else {
			ports = append(ports, port)
		}
	}
	return ports
}

// missedPort is an item of an entry's ports that its Service does not have.
type missedPort struct {
	entry, item *node
	// candidates are all of the Service's ports.
	candidates []Port
}

// rejectMissedPorts closes the ports that an access control may have been meant for.
// Cilium leaves them open, for example if the list has a target port.
func (t *translation) rejectMissedPorts() {
	for _, missed := range t.missedPorts {
		for _, port := range missed.candidates {
			if _, redirected := t.targetIndex[port.ServicePort]; redirected {
				continue
			}
			missed.item.complain("the Service has no such port, so the access control may be meant for another")
			t.addTarget(serviceEntry{node: missed.entry}, Target{Port: port, Path: missed.entry.path()})
		}
	}
}

func (t *translation) readResources(spec *node) {
	for _, n := range spec.need("resources").list(maxResources) {
		switch kind := strings.TrimPrefix(n.need("@type").text(), typePrefix); kind {
		case "envoy.config.listener.v3.Listener":
			name := t.localName(n.need("name").text())
			sameName := func(l *node) bool { return t.localName(l.get("name").text()) == name }
			if slices.ContainsFunc(t.listeners, sameName) {
				n.reject("another Listener has the same name")
			} else if len(t.listeners) == maxRows {
				n.reject("an object may have %d listeners", maxRows)
			} else {
				t.listeners = append(t.listeners, n)
			}
		case "envoy.config.route.v3.RouteConfiguration":
			t.register(t.routeConfigs, n)
		case "envoy.config.cluster.v3.Cluster":
			t.register(t.clusterNodes, n)
		case "envoy.config.endpoint.v3.ClusterLoadAssignment":
			n.reject("static endpoints are not supported: use a Service with EndpointSlices")
		case "envoy.extensions.transport_sockets.tls.v3.Secret":
			n.reject("inline Secrets are not supported: refer to a Kubernetes Secret as NAMESPACE/NAME")
		default:
			n.reject("type %.128q is not a Listener, RouteConfiguration or Cluster of Envoy's v3 API", kind)
		}
	}
}

func (t *translation) register(resources map[string]*node, n *node) {
	if name := t.localName(n.need("name").text()); resources[name] != nil {
		n.reject("%s has the same name", resources[name].path())
	} else if name == "" {
		n.skip()
	} else {
		resources[name] = n
	}
}

// localName removes the prefix that Cilium gives the names of an object's
// resources. Either form may be used.
func (t *translation) localName(name string) string {
	return strings.TrimPrefix(name, t.id.Namespace+"/"+t.id.Name+"/")
}

// lookUp returns the resource that a field names, or nil.
func (t *translation) lookUp(resources map[string]*node, kind string, field *node) *node {
	name := field.text()
	n := resources[t.localName(name)]
	if n == nil {
		field.reject("spec.resources has no %s named %.128q", kind, name)
		return nil
	}
	n.referenced = true
	return n
}
