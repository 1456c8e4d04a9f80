//go:build promises

package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"
)

// From the request that kubectl sends until the kernels of three clusters have a shared policy.
func TestPolicyPropagation(t *testing.T) {
	testenv.Measures(t)
	b := newPolicyBed(t, testbed.Options{Clusters: []string{"east", "west", "north"}, Kubernetes: true, Ephemeral: true})
	k := &kube{T: t, bed: b.bed}
	clusters := mustState(t, b.bed).Clusters
	k.apply("east", written("NetworkPolicy", "all, annotations: {causeway.io/share: '*'}", "podSelector: {}"))
	var sets []func() policy.ID
	for _, c := range clusters {
		if c.Name != "east" {
			b.must(b.agent(c.Name).AcceptPolicies(t.Context(), "east", true))
		}
		b.await("east")
		for _, n := range c.Nodes {
			pod := b.party(c.Name+"/default/on-"+n.Name, n.Name)
			maps, err := datapath.OpenPolicyView(b.bed.Internals().BPFFS(c.Name, n.Name))
			b.must(err)
			defer maps.Close()
			sets = append(sets, func() policy.ID {
				s, err := maps.Standing(&policy.Flow{Pod: pod.v4, Peer: pod.v4})
				b.must(err)
				return s.Set
			})
		}
	}
	server, err := b.bed.Internals().KubernetesAPI(&clusters[0])
	b.must(err)
	defer server.HTTP.CloseIdleConnections()
	var took []time.Duration
	for i := range 200 {
		var before []policy.ID
		for _, set := range sets {
			before = append(before, set())
		}
		change := fmt.Sprintf(`{"spec": {"ingress": [{"from": [{"podSelector": {"matchLabels": {"round": "%d"}}}]}]}}`, i)
		began := time.Now()
		b.must(server.Send(t.Context(), http.MethodPatch, "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/all", "application/merge-patch+json", json.RawMessage(change), new(any)))
		for j, set := range sets {
			for set() == before[j] && time.Since(began) < mayTake {
				time.Sleep(time.Millisecond)
			}
		}
		took = append(took, time.Since(began))
	}
	promiseWithin(t, "a policy is in the kernels of three clusters, p99", p99(took), 200*time.Millisecond)
}

// Alternates between requests under HTTP rules and requests to an L7 Service.
func TestPolicyCostOfRequests(t *testing.T) {
	testenv.Measures(t)
	b := newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1})
	shop := b.web(b.party("east/default/shop", "node1", "sells=yes"))
	free := b.party("east/default/free", "node1")
	ruled := b.party("east/default/ruled", "node1")
	service := netip.AddrPortFrom(addr(b.declare(l7Sales, "east")[0]), 80)
	b.apply("east", ciliumAbout("ruled", `egress: [{toPorts: [{ports: [{port: "8080"}], rules: {http: [{method: POST}, {method: GET, path: "/items/[0-9]+"}]}}]}]`))
	for what, to := range map[string]netip.AddrPort{"such a service": service, "a pod": netip.AddrPortFrom(shop.v4, 8080)} {
		var ratios []float64
		for range 31 {
			first := b.requests(free, service)
			with := b.requests(ruled, to) + b.requests(ruled, to)
			ratios = append(ratios, (first+b.requests(free, service))/with)
		}
		slices.Sort(ratios)
		cost := ratios[len(ratios)/2]
		promiseRecorded(t, "cost of a request to "+what+" under HTTP rules, relative to lb-l7", cost,
			benchgate.Gate{Recorded: 1.07, Target: 1.1, Tolerance: 0.25, LowerIsBetter: true})
	}
}

// requests counts the requests that complete in 100 ms.
func (b policyBed) requests(from *party, to netip.AddrPort) float64 {
	var all sync.WaitGroup
	var answered atomic.Int64
	until := time.Now().Add(100 * time.Millisecond)
	for range 8 {
		conn, err := from.dial("tcp", to, mayTake)
		b.must(err)
		all.Go(func() {
			defer conn.Close()
			for answers := bufio.NewReader(conn); time.Now().Before(until); answered.Add(1) {
				io.WriteString(conn, "GET /items/17 HTTP/1.1\r\nHost: shop\r\n\r\n")
				answer, err := http.ReadResponse(answers, nil)
				if err != nil || answer.StatusCode != http.StatusOK {
					b.Errorf("%v, %v", answer, err)
					return
				}
				answer.Body.Close()
			}
		})
	}
	all.Wait()
	return float64(answered.Load())
}
