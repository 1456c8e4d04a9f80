package realnodes

import (
	"bufio"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/kubeadm"
)

// TestBrokenRollout deploys a version that is ready but fails its requests in the
// preferred cluster, and rolls it back, under traffic from a pod and through a Gateway.
func TestBrokenRollout(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t, kubeadm.Cluster{Name: "east"}, kubeadm.Cluster{Name: "west", Network: kubeadm.PTP})
	b.install(map[string]string{"east": "--gateway --address-pool " + addressPool, "west": "--mode chained"})
	b.clustermesh("east", "connect", "--to", "west")
	for _, c := range b.Clusters {
		b.apply(c.Name, "rollout.yaml", c.Name)
		b.kubectl(c.Name, "rollout", "status", "deploy/app", inTime)
	}
	b.awaitPods("east")
	b.kubectl("east", "wait", "gateway/edge", "--for=condition=Programmed", inTime)
	gateway := b.kubectl("east", "get", "gateway/edge", "-o", "jsonpath={.status.addresses[0].value}")

	var clients []*steadyClient
	for place, url := range map[string]string{"east/client": "http://10.96.0.70", "outside": "http://" + gateway} {
		b.awaitServers(place, url, "east")
		clients = append(clients, b.startClient(place, url))
	}

	// phase makes a change, waits until each client's requests go to a cluster, and
	// returns each one's failures.
	phase := func(name, cluster string, change ...string) (failures []int) {
		b.kubectl("east", change...)
		b.kubectl("east", "rollout", "status", "deploy/app", inTime)
		rolledOut := time.Now()

		for _, c := range clients {
			b.eventually(c.place+" reaching "+cluster, func() error { return c.reaches(cluster) })
			results := c.take()
			failed := len(slices.DeleteFunc(slices.Clone(results), func(r string) bool { return r != "failed:" }))
			t.Logf("%s, from %s: %d of %d failed; 50 in a row had reached %s %v after the rollout",
				name, c.place, failed, len(results), cluster, time.Since(rolledOut).Round(time.Second))
			failures = append(failures, failed)
		}
		return failures
	}

	if failures := phase("a broken version", "west", "set", "env", "deploy/app", "BROKEN=true"); slices.Max(failures) > 50 {
		t.Error("traffic has left the broken version late")
	}
	b.eventually("an explanation", func() error {
		// It exits with 1 while clients fail.
		out, _ := b.command("workstation", "clustermesh", "troubleshoot", "service/default/app", "--context", "east").CombinedOutput()
		if !strings.Contains(string(out), "east fails most requests") {
			return fmt.Errorf("troubleshoot printed %s", out)
		}
		return nil
	})
	if failures := phase("its rollback", "east", "rollout", "undo", "deploy/app"); slices.Max(failures) > 15 {
		t.Error("traffic has returned early")
	}

	b.kubectl("west", "annotate", "service/app", "--overwrite", "causeway.io/failover=west,eats")
	for cluster, warning := range map[string]string{"east": "both are active", "west": "names eats"} {
		b.eventually("an Event in "+cluster, func() error {
			events := b.kubectl(cluster, "get", "events", "--field-selector", "reason=Misconfigured")
			if !strings.Contains(events, warning) {
				return fmt.Errorf("the Events are %q", events)
			}
			return nil
		})
	}
}

// steadyClient requests a URL five times a second.
type steadyClient struct {
	place string

	mu sync.Mutex
	// results has each response's cluster, or "failed:".
	results []string
}

func (b bed) startClient(place, url string) *steadyClient {
	cmd := b.command(place, "workload", "repeat", url)
	out, err := cmd.StdoutPipe()
	b.must(err)
	b.must(cmd.Start())

	c := &steadyClient{place: place}
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var results []string
			if json.Unmarshal(lines.Bytes(), &results) == nil {
				server, _, _ := strings.Cut(results[0], " ")
				c.mu.Lock()
				c.results = append(c.results, server)
				c.mu.Unlock()
			}
		}
	})
	b.t.Cleanup(func() {
		cmd.Wait()
		reading.Wait()
	})
	return c
}

func (c *steadyClient) reaches(cluster string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.results[max(0, len(c.results)-50):]
	if len(last) < 50 || slices.ContainsFunc(last, func(r string) bool { return r != cluster }) {
		return fmt.Errorf("the last results are %q", last)
	}
	return nil
}

func (c *steadyClient) take() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	results := c.results
	c.results = nil
	return results
}
