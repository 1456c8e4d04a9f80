package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/testbed"
)

// historyNamespaces each have a pod on every node of east, one in west, and the global
// Service db.
var historyNamespaces = []string{"billing", "shop"}

// historyBed compares west's access to east with what east has last granted.
type historyBed struct {
	scopeBed
	pods map[[2]string]*party // east's, by node and namespace
	// reader has the certificate of west's latest connection.
	reader kvstore.Store
	// bystander is a pod of north, which always has full access. It may be nil.
	bystander *party

	connected bool
	granted   scope.Scope
	// accepted is true if east accepts the policies that west shares.
	accepted bool
	// isolated is true while east/node2 cannot reach etcd, and so cannot follow.
	isolated bool
}

func newHistoryBed(t *testing.T, o testbed.Options) *historyBed {
	o.Unconnected = true
	b := &historyBed{pods: map[[2]string]*party{}}
	b.mesh = &mesh{T: t, bed: mustUp(t, o)}
	for _, namespace := range historyNamespaces {
		for _, node := range b.nodesOf("east") {
			b.pods[[2]string{node, namespace}] = b.dbPod("east", node, namespace)
		}
		b.buyer = b.dbPod("west", "node1", namespace)
	}
	b.declareServices("east")
	b.declareServices("west")
	if slices.Contains(o.Clusters, "north") {
		b.connect("east", "north")
		b.bystander = b.dbPod("north", "node1", "other")
	}
	return b
}

func (b *historyBed) dbPod(cluster, node, namespace string) *party {
	name := namespace + "-" + node
	pod := b.pod(testbed.PodSpec{
		Cluster: cluster, Namespace: namespace, Name: name, Node: node,
		Labels: map[string]string{"app": "db"}, Command: []string{"sleep", "infinity"},
	})
	return b.echoing(&party{cluster + "/" + name, b.netnsOf(pod), pod.Address, pod.Address6})
}

func (b *historyBed) declareServices(cluster string) {
	agent := b.agent(cluster)
	for _, namespace := range historyNamespaces {
		manifest := []byte(scopedService(namespace, "db", "db", globalAnnotation))
		b.eventually("applying a Service", func() string {
			if _, err := agent.ApplyServices(b.Context(), manifest); err != nil {
				return err.Error()
			}
			return ""
		})
	}
}

// settle waits until west has exactly the access that was last granted.
func (b *historyBed) settle(after string) {
	b.Helper()
	what := fmt.Sprintf("after %s, want connected %t, %s", after, b.connected, b.granted)
	b.eventually(what, func() string {
		checks := []func() string{b.readProblem, b.stateProblem}
		for _, node := range b.nodesOf("east") {
			if node != "node2" || !b.isolated {
				checks = append(checks, b.nodeChecks(node)...)
			}
		}
		problems := make([]string, len(checks))
		var all sync.WaitGroup
		for i, check := range checks {
			all.Go(func() { problems[i] = check() })
		}
		all.Wait()
		return strings.Join(slices.DeleteFunc(problems, func(p string) bool { return p == "" }), "; ")
	})
}

// allowed returns the namespaces of a set that count now.
func (b *historyBed) allowed(set scope.Namespaces) []string {
	return slices.DeleteFunc(slices.Clone(historyNamespaces), func(name string) bool {
		return !b.connected || !set.Has(name)
	})
}

func (b *historyBed) nodeChecks(node string) []func() string {
	checks := []func() string{
		func() string { return b.importProblem(node) }, func() string { return b.consentProblem(node) },
	}
	reach := func(from, to *party, want bool) {
		checks = append(checks, func() string { return reachProblem(from, to, want) })
	}
	for _, namespace := range historyNamespaces {
		pod := b.pods[[2]string{node, namespace}]
		reach(b.buyer, pod, slices.Contains(b.allowed(b.granted.Export), namespace))
		if b.bystander != nil {
			reach(b.bystander, pod, true)
		}
	}
	return checks
}

func reachProblem(from, to *party, want bool) string {
	conn, err := from.dial("tcp", to.at(7001), silence)
	if err == nil {
		conn.Close()
	}
	if (err == nil) != want {
		return fmt.Sprintf("%s reaches %s: %t", from.name, to.name, err == nil)
	}
	return ""
}

// awaitLimits waits until west reaches no hidden pod on a node of east.
func (b *historyBed) awaitLimits(node string) {
	for _, namespace := range historyNamespaces {
		if !slices.Contains(b.allowed(b.granted.Export), namespace) {
			b.eventually(node+" has the newest limits", func() string {
				return reachProblem(b.buyer, b.pods[[2]string{node, namespace}], false)
			})
		}
	}
}

func (b *historyBed) consentProblem(node string) string {
	client := b.bed.Client("east", node)
	defer client.Close()
	s, err := client.PolicyStatus(b.Context())
	if err != nil {
		return err.Error()
	}
	if slices.Contains(s.Accepted, "west") != b.accepted {
		return fmt.Sprintf("east/%s accepts the policies of %v", node, s.Accepted)
	}
	return ""
}

func (b *historyBed) importProblem(node string) string {
	client := b.bed.Client("east", node)
	defer client.Close()
	services, err := client.Services(b.Context())
	var got []string
	for _, s := range services {
		for _, backend := range s.Backends {
			if backend.Cluster == "west" {
				got = append(got, backend.Port.Service.Namespace)
			}
		}
	}
	got = slices.Compact(slices.Sorted(slices.Values(got)))
	if err != nil || !slices.Equal(got, b.allowed(b.granted.Import)) {
		return fmt.Sprintf("east/%s uses west's backends in %v (error: %v)", node, got, err)
	}
	return ""
}

func (b *historyBed) readProblem() string {
	ctx, cancel := context.WithTimeout(b.Context(), mayTake)
	defer cancel()
	entries, err := b.reader.List(ctx, kvstore.Prefix+"services/east/")
	var got []string
	for _, e := range entries {
		got = append(got, strings.Split(e.Key, "/")[4])
	}
	if (b.connected && err == nil && slices.Equal(got, b.allowed(b.granted.Export))) ||
		(!b.connected && errors.Is(err, kvstore.ErrDenied)) {
		return ""
	}
	return fmt.Sprintf("west reads the Services of %v in east's etcd (error: %v)", got, err)
}

func (b *historyBed) stateProblem() string {
	for cluster, peer := range map[string]string{"east": "west", "west": "east"} {
		p := b.peerOf(cluster, peer)
		// The isolated node may be the one that reports to west.
		ended := p == nil || p.State == "left"
		if ended == b.connected || (!ended && !b.isolated && p.State != "connected") {
			return fmt.Sprintf("%s shows %+v", cluster, p)
		}
	}
	return ""
}
