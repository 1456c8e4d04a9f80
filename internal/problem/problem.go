// Package problem defines what is wrong with a node as data: the kind of fault, its
// subject, its start, its cause and its remedy.
//
// A producer states what it knows, and leaves the rest empty:
//
//	problem.New(problem.Listen, "cannot open port %d: %v", port, err).
//		Advise("stop the process that uses it").
//		About(problem.Service, name).
//		Began(firstFailure)
//
// [Problem.Message] makes the sentence when a status is sent. Programs read the fields,
// and never that sentence. kinds.go lists the IDs, and agent/internal/problems collects
// a node's problems.
package problem

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"causeway/internal/helmvalues"
)

// Problem is one fault.
type Problem struct {
	// ID is one of the constants in kinds.go, and Code one of the codes there, or empty.
	ID, Code string
	// Cluster is set if the problem is about reaching that cluster, its nodes or its etcd.
	Cluster string
	Subject Subject
	// Since is when it began, or zero if the producer does not know. The agent's table
	// then dates it from the first status that had it.
	Since time.Time
	// Cause is the fault from which it follows, if the producer knows one.
	Cause Cause
	// Degraded is true if the node still counts as healthy.
	Degraded bool
	// Detail says what is wrong, with the evidence.
	Detail string
	Remedy Remedy
}

// Key identifies a problem. It stays the same while the fault lasts, and is the same on all
// nodes that see it. It leaves out the detail, whose numbers and errors change.
type Key struct {
	id, code, cluster string
	subject           Subject
}

// Key returns the problem's ID, Code, Cluster and Subject.
func (p Problem) Key() Key {
	return Key{id: p.ID, code: p.Code, cluster: p.Cluster, subject: p.Subject}
}

// Subject is the thing that has a problem. It is empty for the node as a whole.
type Subject struct {
	Kind SubjectKind `json:"kind"`
	Name string      `json:"name"`
}

// SubjectKind says how to read a subject's name.
type SubjectKind string

// Kinds of subjects.
const (
	Cluster SubjectKind = "cluster"
	// Node is named CLUSTER/NODE.
	Node SubjectKind = "node"
	// Pod and Service are named NAMESPACE/NAME.
	Pod     SubjectKind = "pod"
	Service SubjectKind = "service"
	// Object is anything else, such as a Gateway, a BPF map or a process.
	Object SubjectKind = "object"
)

// Cause names a fault by the Code and Cluster of the problem that reports it.
type Cause struct {
	Code    string `json:"code"`
	Cluster string `json:"cluster,omitempty"`
}

// EtcdDown is the cause of what cannot work without a cluster's etcd.
func EtcdDown(cluster string) Cause { return Cause{Code: CodeEtcdDown, Cluster: cluster} }

// Remedy tells a user what to do.
type Remedy struct {
	Text string
	// Upgrade, if set, continues Text in the terms of the tool that manages the
	// cluster. Rest follows it.
	Upgrade helmvalues.Upgrade
	Rest    string

	// separator joins it to the problem's detail.
	separator string
}

// New returns a problem whose detail is formatted as by [fmt.Sprintf].
func New(id, format string, args ...any) Problem {
	return Problem{ID: id, Detail: fmt.Sprintf(format, args...)}
}

// Fix adds a remedy, which follows the detail after a colon.
func (p Problem) Fix(format string, args ...any) Problem {
	p.Remedy = Remedy{Text: fmt.Sprintf(format, args...), separator: ": "}
	return p
}

// Advise is Fix with a semicolon, which reads better after an error's text.
func (p Problem) Advise(format string, args ...any) Problem {
	p.Remedy = Remedy{Text: fmt.Sprintf(format, args...), separator: "; "}
	return p
}

// WithUpgrade continues the remedy with a change of the installation, and then with rest.
func (p Problem) WithUpgrade(upgrade helmvalues.Upgrade, rest string) Problem {
	p.Remedy.Upgrade = upgrade
	p.Remedy.Rest = rest
	return p
}

// About sets the subject. Its name is formatted as by [fmt.Sprint].
func (p Problem) About(kind SubjectKind, name any) Problem {
	p.Subject = Subject{Kind: kind, Name: fmt.Sprint(name)}
	return p
}

// Reaching sets Cluster.
func (p Problem) Reaching(cluster string) Problem {
	p.Cluster = cluster
	return p
}

// Began sets Since.
func (p Problem) Began(at time.Time) Problem {
	p.Since = at
	return p
}

// Because sets Cause.
func (p Problem) Because(cause Cause) Problem {
	p.Cause = cause
	return p
}

// WithCode sets Code.
func (p Problem) WithCode(code string) Problem {
	p.Code = code
	return p
}

// Degrading marks a problem that leaves the node healthy.
func (p Problem) Degrading() Problem {
	p.Degraded = true
	return p
}

// Message returns the problem and its remedy as one sentence.
func (p Problem) Message() string {
	r := p.Remedy
	return p.Detail + r.separator + r.Text + r.Upgrade.String() + r.Rest
}

// String returns the message, for logs.
func (p Problem) String() string { return p.Message() }

// List is what one producer finds wrong. It is empty if all is well.
type List []Problem

// Reported gives an ID to sentences about which nothing else is known, such as those of
// another process.
func Reported(id string, sentences ...string) (list List) {
	for _, sentence := range sentences {
		list = append(list, Problem{ID: id, Detail: sentence})
	}
	return list
}

// Degrading returns a copy in which no problem makes the node unhealthy.
func (l List) Degrading() (degrading List) {
	for _, p := range l {
		degrading = append(degrading, p.Degrading())
	}
	return degrading
}

// Sorted returns a copy in the order of the details, without repetitions.
func (l List) Sorted() List {
	sorted := slices.SortedStableFunc(slices.Values(l), func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Detail, b.Detail), cmp.Compare(a.Remedy.Text, b.Remedy.Text))
	})
	return slices.CompactFunc(sorted, func(a, b Problem) bool { return a.Detail == b.Detail && a.Remedy == b.Remedy })
}

// Messages returns the sentences, for a protocol that carries only text.
func (l List) Messages() (messages []string) {
	for _, p := range l {
		messages = append(messages, p.Message())
	}
	return messages
}
