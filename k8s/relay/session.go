// Package relay tunnels connections to the API of an agent or the controller through
// custom resources, for users who may not exec into Causeway's pods. RBAC on these
// resources separates readers from operators, and they work wherever kubectl does.
//
// One object is one connection: the client writes its spec, the agent its status.
// Each end sends one numbered, encrypted part and waits for the acknowledgement.
// stream.go has that protocol, dial.go the client and serve.go the agent.
// budget.go, slots.go and admission.yaml limit the load on the cluster's etcd.
package relay

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
)

// Kind is the resource name of a connection type.
type Kind string

const (
	// Queries are read-only connections.
	Queries Kind = "agentqueries"
	// Commands are connections that may also make changes.
	Commands Kind = "agentcommands"
	// ControllerCommands are connections to the CA holder. Agents have no access to
	// them, because they carry tokens and backups.
	ControllerCommands Kind = "controllercommands"
)

var kindNames = map[Kind]string{
	Queries: "AgentQuery", Commands: "AgentCommand", ControllerCommands: "ControllerCommand",
}

// Group is the API group of all kinds.
const Group = "causeway.io"

// Definitions holds the CRDs of all kinds as YAML documents.
//
//go:embed definitions.yaml
var Definitions []byte

// session is a connection's object.
type session struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`
	Spec              half `json:"spec"`
	Status            half `json:"status,omitzero"`
}

// half is the part of the object that one end writes.
type half struct {
	// Node is the node whose agent should accept, or has accepted, the
	// connection.
	Node string `json:"node,omitempty"`
	// Key is an X25519 public key generated for this connection.
	Key []byte `json:"key,omitempty"`
	// Part counts the parts sent, and Data is the latest one. Got counts the
	// parts received.
	Part int    `json:"part,omitempty"`
	Data []byte `json:"data,omitempty"`
	Got  int    `json:"got,omitempty"`
	// Ended marks the end of the stream.
	Ended bool `json:"ended,omitempty"`
	// Beat is a heartbeat that changes periodically to show that this end is
	// alive.
	Beat int `json:"beat,omitempty"`
}

// The heartbeat interval of an idle end, and the silence after which its peer
// considers it gone.
const (
	heartbeatInterval = 30 * time.Second
	peerTimeout       = 2 * time.Minute
)

func (s *session) DeepCopyObject() runtime.Object {
	c := *s // The referenced data is never modified.
	return &c
}

type sessionList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`
	Items           []session `json:"items"`
}

func (l *sessionList) DeepCopyObject() runtime.Object {
	c := *l
	return &c
}

func clientOf(cfg *rest.Config) (rest.Interface, error) {
	scheme := runtime.NewScheme()
	version := schema.GroupVersion{Group: Group, Version: "v1"}
	for _, kind := range kindNames {
		scheme.AddKnownTypeWithName(version.WithKind(kind), &session{})
		scheme.AddKnownTypeWithName(version.WithKind(kind+"List"), &sessionList{})
	}
	metav1.AddToGroupVersion(scheme, version)
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Version: "v1"})
	cfg = rest.CopyConfig(cfg)
	cfg.APIPath = "/apis"
	cfg.GroupVersion = &version
	cfg.ContentType = runtime.ContentTypeJSON
	cfg.AcceptContentTypes = runtime.ContentTypeJSON
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	cfg.QPS = -1 // A connection is already paced by acknowledgements.
	client, err := rest.RESTClientFor(cfg)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	return client, nil
}

// marshal encodes the object as JSON. The kinds share one Go type, so client-go
// cannot set the kind.
func (s session) marshal(kind Kind) []byte {
	s.APIVersion = Group + "/v1"
	s.Kind = kindNames[kind]
	text, err := json.Marshal(s)
	if err != nil {
		panic(err) // Marshaling cannot fail.
	}
	return text
}

// remove deletes an object, but not a later one with the same name. If version
// is not nil, the object must still have that resource version. Objects that a
// failure leaves behind are deleted by Server.sweep.
func remove(ctx context.Context, client rest.Interface, kind Kind, o *session, version *string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	options := &metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &o.UID, ResourceVersion: version}}
	_ = client.Delete().Resource(string(kind)).Name(o.Name).Body(options).Do(ctx)
}

// patch returns a merge patch for one half of the object. If h has no data, the
// stored data is removed, unless keepData is set.
func (s *session) patch(which string, h half, keepData bool) []byte {
	meta := map[string]any{"uid": s.UID} // Slot names are reused.
	change := map[string]any{"metadata": meta, which: h}
	if !keepData {
		change[which] = struct {
			half
			Data []byte `json:"data"`
		}{h, h.Data}
	}
	if which == "spec" && !h.Ended { // The client has seen an agent accept it.
		meta["labels"] = map[string]any{unanswered: nil}
	}
	text, err := json.Marshal(change)
	if err != nil {
		panic(err) // Marshaling cannot fail.
	}
	return text
}
