// Package declare turns the annotations of Gateways, Ingresses and Services into
// global DNS declarations, and decides which namespace owns a host name.
//
// [Parse] reads an object's annotations, [Settings.Request] builds its request,
// and a [Registry] returns the etcd writes for all requests. It does no I/O.
package declare

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/validate"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
)

// Annotations of a Gateway, an Ingress or a LoadBalancer Service.
const (
	// Annotation is "true" to publish the object's host names.
	Annotation = "causeway.io/global-dns"
	// AnnotationHosts lists further names, for all of the object's backends.
	AnnotationHosts = "causeway.io/global-dns-hosts"
	// AnnotationTarget lists IPs, or one host name, to publish in place of the
	// object's own addresses.
	AnnotationTarget = "causeway.io/global-dns-target"
)

// Reason is the reason of all Events about global DNS.
const Reason = "GlobalDNS"

// Annotated reports whether an object has any of the annotations.
func Annotated(annotations map[string]string) bool {
	return slices.ContainsFunc([]string{Annotation, AnnotationHosts, AnnotationTarget}, func(key string) bool {
		_, ok := annotations[key]
		return ok
	})
}

// Settings holds an object's annotations.
type Settings struct {
	Enabled bool
	Hosts   []string
	// Problems are addressed to the object's author.
	Problems []string

	target              globaldns.Endpoint
	split               globaldns.Split
	badTarget, badSplit bool
}

// Parse reads an object's annotations. A bad value affects only its own setting.
func Parse(annotations map[string]string) (s Settings) {
	problem := func(format string, args ...any) { s.Problems = append(s.Problems, fmt.Sprintf(format, args...)) }
	switch value, set := annotations[Annotation]; {
	case value == "true":
		s.Enabled = true
	case set && value != "false":
		problem(`annotation %s is %.64q, so no name is published: want "true" or "false"`, Annotation, value)
	case !set && Annotated(annotations):
		problem(`%s and %s have no effect without %s: "true"`, AnnotationHosts, AnnotationTarget, Annotation)
	}
	if !s.Enabled {
		return s
	}
	for _, name := range items(annotations[AnnotationHosts]) {
		if err := globaldns.CheckHost(name); err != nil {
			problem("annotation %s: %v", AnnotationHosts, err)
		} else {
			s.Hosts = append(s.Hosts, name)
		}
	}
	var err error
	if s.target, err = parseTarget(annotations[AnnotationTarget]); err != nil {
		s.badTarget = true
		problem("annotation %s: %v; the previous addresses apply until this is fixed", AnnotationTarget, err)
	}
	if s.split, err = globaldns.ParseSplit(annotations); err != nil {
		s.badSplit = true
		problem("%v; DNS keeps the previous weights or order until this is fixed", err)
	}
	return s
}

// items splits a list at commas, and normalizes each item as a domain name.
func items(list string) (all []string) {
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			all = append(all, canonical(item))
		}
	}
	return all
}

func canonical(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

func parseTarget(list string) (globaldns.Endpoint, error) {
	var e globaldns.Endpoint
	all := items(list)
	if len(all) > globaldns.MaxAddresses {
		return e, fmt.Errorf("%d addresses; want at most %d", len(all), globaldns.MaxAddresses)
	}
	for _, item := range all {
		a, err := netip.ParseAddr(item)
		// A mistyped IPv4 address is a valid domain name.
		named := strings.Contains(item, ".") && strings.Trim(item, "0123456789.") != ""
		switch {
		case err == nil && validate.Address(a) == nil:
			e.Addresses = append(e.Addresses, a)
		case err != nil && len(all) == 1 && named && globaldns.CheckDomain(item) == nil:
			e.Hostname = item
		default:
			return globaldns.Endpoint{}, fmt.Errorf("%.64q is invalid: want unicast IPs, or one host name", item)
		}
	}
	return e, nil
}

// Endpoint returns the endpoint of a load balancer, without the addresses and
// names that DNS cannot serve.
func Endpoint(addresses []netip.Addr, hostnames []string, tcpPort uint16) globaldns.Endpoint {
	e := globaldns.Endpoint{Port: tcpPort}
	for _, a := range addresses {
		if validate.Address(a) == nil && !slices.Contains(e.Addresses, a) && len(e.Addresses) < globaldns.MaxAddresses {
			e.Addresses = append(e.Addresses, a)
		}
	}
	for _, name := range hostnames {
		name = canonical(name)
		if e.Empty() && globaldns.CheckDomain(name) == nil {
			e.Hostname = name
		}
	}
	return e
}

// Backing is what serves a host name.
type Backing struct {
	Services []lb.Name
	// Broken is set if some requests fail whatever the state of Services.
	Broken bool
}

// Hosts collects an object's host names. The empty name stands for rules that
// match any host.
type Hosts map[string]Backing

// Add merges a backing into that of a name.
func (h Hosts) Add(name string, b Backing) {
	has := h[name]
	for _, s := range b.Services {
		if !slices.Contains(has.Services, s) {
			has.Services = append(has.Services, s)
		}
	}
	has.Broken = has.Broken || b.Broken
	h[name] = has
}

// Request is a declaration whose names may belong to another namespace.
type Request struct {
	globaldns.Declaration
	// Source gets the warnings.
	Source routing.ID
	// keepEndpoint and keepSplit retain the stored values.
	keepEndpoint, keepSplit bool
}

// IDOf returns the ID under which source declares names. annotated is source itself
// or, for a route, its Gateway.
func IDOf(source, annotated routing.ID) globaldns.ID {
	id := globaldns.ID{Namespace: source.Namespace, Kind: source.Kind, Name: source.Name}
	if source != annotated {
		id.Name += "@" + annotated.Namespace + "." + annotated.Name
	}
	return id
}

// ownerOf returns the namespace of the annotated object. A Gateway's owns its
// routes' names, because its allowedRoutes decide who may share them.
func ownerOf(id globaldns.ID) string {
	if _, gateway, ok := strings.Cut(id.Name, "@"); ok {
		namespace, _, _ := strings.Cut(gateway, ".")
		return namespace
	}
	return id.Namespace
}

// Request completes base with the names that are in the zones, and with the
// settings. It also returns warnings about the other names.
func (s Settings) Request(base Request, hosts Hosts, zones []string) (Request, []string) {
	r := base
	all := Hosts{}
	r.Split = s.split
	r.keepSplit = s.badSplit
	r.keepEndpoint = s.badTarget
	if !s.target.Empty() {
		r.Addresses = s.target.Addresses
		r.Hostname = s.target.Hostname
	}
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		// With AnnotationHosts, names outside the zones are CNAMEs for those.
		if _, inside := globaldns.ZoneOf(name, zones); name != "" && (inside || len(s.Hosts) == 0) {
			all.Add(name, hosts[name])
		}
		for _, extra := range s.Hosts {
			all.Add(extra, hosts[name])
		}
	}
	var warnings, outside []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		switch zone, inside := globaldns.ZoneOf(name, zones); {
		case !inside:
			outside = append(outside, name)
		case globaldns.Reserved(name, zone):
			warnings = append(warnings, name+" is not published, because it is reserved for the zone's name servers")
		default:
			b := all[name]
			r.Hosts = append(r.Hosts, globaldns.DeclaredHost{Name: name, Services: b.Services, Unserved: b.Broken})
		}
	}
	if len(outside) > 0 {
		warnings = append(warnings, fmt.Sprintf("not published, because outside the global DNS zones (%s): %s",
			strings.Join(zones, ", "), strings.Join(outside, ", ")))
	}
	if extra := len(r.Hosts) - globaldns.MaxHosts; extra > 0 {
		warnings = append(warnings, fmt.Sprintf("%d names from %s on are not published, because an object can have "+
			"at most %d: split it", extra, r.Hosts[globaldns.MaxHosts].Name, globaldns.MaxHosts))
		r.Hosts = r.Hosts[:globaldns.MaxHosts]
	}
	return r, warnings
}

// Warnings for any kind of object.
const (
	// Disabled is for an annotated object in a cluster without zones.
	Disabled = "no name is published, because global DNS is disabled in this cluster: " +
		"set a zone with --global-dns-zone or globalDNS.zones"
	// Nameless is for an annotated object without a host name.
	Nameless = "no name is published, because it has no host name: list some in the annotation " + AnnotationHosts
)
