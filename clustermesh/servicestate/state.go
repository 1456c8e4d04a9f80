// Package servicestate carries the state of each global Service from a Kubernetes cluster's
// agents to its controller, which writes it to the Service as conditions.
//
// The elected agent keeps a record for each Service in etcd (publisher.go). Only the nodes that
// have a Service's clients learn that it fails requests, so each node reports what its proxies
// have found (findings.go), and the elected agent merges that. The controller follows the
// records, and trusts them only while that agent holds [PublisherKey].
//
// Nothing that carries traffic depends on it.
package servicestate

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"causeway/internal/codec"
	"causeway/internal/validate"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

// The keys in etcd.
const (
	// Prefix covers all of them.
	Prefix = kvstore.PrivatePrefix + "service-states/"
	// NodesPrefix and a node's name are the key of its findings, which exists while it has any.
	NodesPrefix = Prefix + "nodes/"
	// ClusterPrefix covers the keys that the controller reads.
	ClusterPrefix = Prefix + "cluster/"
	// RecordsPrefix and NAMESPACE/NAME are the key of a Service's [State].
	RecordsPrefix = ClusterPrefix + "services/"
	// PublisherKey exists while an agent keeps the records complete and current.
	PublisherKey = ClusterPrefix + "publisher"
)

// Kind is how a Service is doing.
type Kind string

// The kinds of states.
const (
	// Served means that the clusters that should serve it do, apart from drained ones.
	Served     Kind = "served"
	Unknown    Kind = "unknown"
	FailedOver Kind = "failed-over"
	Flapping   Kind = "flapping"
	Down       Kind = "down"
)

// bySeverity has the kinds, worst last.
var bySeverity = []Kind{Served, Unknown, FailedOver, Flapping, Down}

// State is a global Service as the cluster's clients have it.
type State struct {
	Kind Kind `json:"kind"`
	// To lists the clusters that get new connections, and Lost those that should but cannot.
	To   []string          `json:"to,omitempty"`
	Lost []api.LostCluster `json:"lost,omitempty"`
}

// stateOf converts the event that has led to a Service's state.
func stateOf(e api.Event) State {
	s := State{Kind: Unknown, To: e.To, Lost: e.Lost}
	switch e.Kind {
	case api.EventMoved, api.EventRecovered:
		s.Kind = Served
	case api.EventFailover:
		s.Kind = FailedOver
	case api.EventFlapping:
		s.Kind = Flapping
	case api.EventServiceDown:
		s.Kind = Down
	}
	return s
}

// worse returns the worse of two states. The result does not depend on their order, so that
// nodes that disagree do not make a record change.
func worse(a, b State) State {
	// Most nodes agree, and encoding their states for each Service would be most of the work.
	if a.Kind == b.Kind && slices.Equal(a.To, b.To) && slices.Equal(a.Lost, b.Lost) {
		return a
	}

	order := cmp.Or(
		cmp.Compare(slices.Index(bySeverity, a.Kind), slices.Index(bySeverity, b.Kind)),
		cmp.Compare(len(a.Lost), len(b.Lost)))
	if order > 0 || (order == 0 && a.encode() < b.encode()) {
		return a
	}
	return b
}

func (s State) encode() string {
	text, _ := json.Marshal(s) // Strings always encode.
	return string(text)
}

// maxClusters is the size of the largest mesh.
const maxClusters = 255

// check keeps a node from putting text of its choice on a Service.
func (s State) check() error {
	if !slices.Contains(bySeverity, s.Kind) || len(s.To) > maxClusters || len(s.Lost) > maxClusters {
		return errors.New("invalid state of a Service")
	}

	var err error
	for _, cluster := range s.To {
		err = cmp.Or(err, validate.Name("cluster", cluster))
	}
	for _, lost := range s.Lost {
		err = cmp.Or(err, validate.Name("cluster", lost.Cluster), validate.Name("reason", lost.Why))
	}
	return err
}

// Decode parses a record. One that is invalid, or of a later version's kind, is Unknown.
func Decode(value []byte) State {
	var s State
	if codec.Unmarshal(value, &s) != nil || s.check() != nil {
		return State{Kind: Unknown}
	}
	return s
}

// ServiceOf returns the Service whose record has this key.
func ServiceOf(key string) (lb.Name, bool) {
	rest, isRecord := strings.CutPrefix(key, RecordsPrefix)
	namespace, name, _ := strings.Cut(rest, "/")
	valid := isRecord && namespace != "" && name != "" && !strings.Contains(name, "/")
	return lb.Name{Namespace: namespace, Name: name}, valid
}
