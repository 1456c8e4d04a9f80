// Package globaldns defines the data of global DNS, and decides which clusters'
// addresses a host name resolves to.
//
// A [Declaration] is an object's request for host names. It is private to its
// cluster. One agent adds the state of the backends, and publishes the result as
// a [Document], which peers can read. [Resolve] turns the documents and states
// of all clusters into the [Record] that package server answers from.
//
// The package does no I/O.
package globaldns

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"causeway/kvstore"
	"causeway/lb"
)

// Keys that only the cluster itself can read.
const (
	// DeclarationsPrefix is followed by an [ID.Path].
	DeclarationsPrefix = kvstore.PrivatePrefix + "global-dns/declarations/"
	// PublisherKey is held by the agent that publishes the documents.
	PublisherKey = kvstore.PrivatePrefix + "global-dns/publisher"
)

// Limits of a [Declaration] and a [Document].
const (
	MaxHosts     = 128
	MaxAddresses = 16
)

// NameServerID identifies the declaration and the document that have the
// addresses of a cluster's DNS server. The document's hosts are its zones.
var NameServerID = ID{Kind: "NameServer", Name: "default"}

// ID identifies the object that declares host names. Its namespace decides which
// peers see them, so a Gateway's names are declared by its routes.
type ID struct {
	// Namespace is empty only for [NameServerID].
	Namespace string `json:"namespace,omitempty"`
	Kind      string `json:"kind"`
	// Name has no slash. An object may add a suffix to it for each Gateway.
	Name string `json:"name"`
}

// Path returns NAMESPACE/KIND/NAME, with "_" for no namespace.
func (id ID) Path() string {
	if id.Namespace == "" {
		return "_/" + id.Kind + "/" + id.Name
	}
	return id.Namespace + "/" + id.Kind + "/" + id.Name
}

func (id ID) String() string {
	if id.Namespace == "" {
		return id.Kind + " " + id.Name
	}
	return id.Kind + " " + id.Namespace + "/" + id.Name
}

// Endpoint is where external clients connect. It is empty while a load balancer
// has no address.
type Endpoint struct {
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Hostname is the name of a load balancer. It is used only without Addresses.
	Hostname string `json:"hostname,omitempty"`
	// Port is a TCP port that is open there, for probes. 0 means none.
	Port uint16 `json:"port,omitempty"`
}

// Empty reports whether there is nothing to connect to.
func (e Endpoint) Empty() bool { return len(e.Addresses) == 0 && e.Hostname == "" }

// Split divides a name's clients among clusters. At most one field is set, and
// the zero value divides them equally.
type Split struct {
	Weights  []lb.ClusterWeight `json:"weights,omitempty"`
	Failover []string           `json:"failover,omitempty"`
}

// IsZero reports whether the split is the default.
func (s Split) IsZero() bool { return len(s.Weights)+len(s.Failover) == 0 }

// ParseSplit reads causeway.io/clusters and causeway.io/failover, and ignores all
// other annotations.
func ParseSplit(annotations map[string]string) (Split, error) {
	relevant := map[string]string{lb.AnnotationGlobal: "true", lb.AnnotationL7: "enabled"}
	for _, key := range []string{lb.AnnotationClusters, lb.AnnotationFailover} {
		if value, ok := annotations[key]; ok {
			relevant[key] = value
		}
	}
	options, err := lb.ParseAnnotations(relevant)
	return Split{Weights: options.Route.Weights, Failover: options.Route.Failover}, err
}

// Declaration is an object's request for host names. Several may have the same
// name, as the routes of one Gateway do. If their endpoints differ, the oldest
// one's is used.
type Declaration struct {
	ID
	Created time.Time `json:"created,omitzero"`
	Endpoint
	Hosts []DeclaredHost `json:"hosts,omitempty"`
	// Listeners has the TCP ports that a gateway needs for the hosts. OnNodes is true if
	// it uses the nodes' own ports, whatever the Endpoint is.
	Listeners []uint16 `json:"listeners,omitempty"`
	OnNodes   bool     `json:"onNodes,omitempty"`
	// Split is from the object's own annotations. If it is zero, that of the first
	// of a host's Services that has one applies.
	Split Split `json:"split,omitzero"`
}

// DeclaredHost is a host name and the Services behind it.
type DeclaredHost struct {
	// Name satisfies [CheckHost].
	Name string `json:"name"`
	// Services get its traffic. Without any, as for a redirect, it is always ready.
	Services []lb.Name `json:"services,omitempty"`
	// Unserved is set if some requests fail whatever the state of Services, as with
	// an invalid listener or backend. It counts as a Service that is [NotReady].
	Unserved bool `json:"unserved,omitempty"`
}

// Key returns the declaration's etcd key.
func (d *Declaration) Key() string { return DeclarationsPrefix + d.Path() }

// Encode returns the stored form.
func (d *Declaration) Encode() []byte { return encode(d) }

// Check validates the declaration.
func (d *Declaration) Check() error {
	names := make([]string, len(d.Hosts))
	for i, h := range d.Hosts {
		names[i] = h.Name
	}
	return errors.Join(d.ID.check(), checkCreated(d.Created), d.Endpoint.check(), checkHosts(names), d.Split.check())
}

// DecodeDeclaration decodes and validates an entry under [DeclarationsPrefix].
func DecodeDeclaration(key string, value []byte) (*Declaration, error) {
	d := &Declaration{}
	err := json.Unmarshal(value, d)
	if err == nil && d.Key() != key {
		err = fmt.Errorf("the value is for %.400q", d.Key())
	}
	if err == nil {
		err = d.Check()
	}
	if err != nil {
		return nil, fmt.Errorf("global DNS declaration %.400q: %w", key, err)
	}
	return d, nil
}

// encode is for this package's types, which always marshal.
func encode(v any) []byte {
	value, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("globaldns: %T does not marshal: %v", v, err))
	}
	return value
}
