package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// East loses etcd's data while its agents are down, and node2 has missed the end of a drain.
func TestDecisionsSurviveALossOfEtcd(t *testing.T) {
	testenv.Release(t, testenv.Store)
	parallel(t)
	e := newEdge(newMeshOf(t, testbed.Options{Nodes: 2}))
	agent := func(node string) testbed.Victim { return testbed.Victim{Kind: "agent", Cluster: "east", Node: node} }
	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}

	wantStatus := func(want string) {
		t.Helper()
		e.eventually("a request without a password", func() string {
			got, _ := run(t, e.bed, "east/pod:client", "curl", "-s", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}", e.shop)
			if got != want {
				return fmt.Sprintf("status %q, want %s", got, want)
			}
			return ""
		})
	}
	wantDrained := func(want bool, cluster, node string) {
		t.Helper()
		client := e.bed.Client(cluster, node)
		defer client.Close()
		e.eventually("the drain on "+cluster+"/"+node, func() string {
			if s, err := client.Status(t.Context()); err != nil || (len(s.Drained) > 0) != want {
				return fmt.Sprintf("want drained=%t; error: %v", want, err)
			}
			return ""
		})
	}
	drain := func(on bool) {
		e.ask(func(c *api.Client) error {
			_, err := c.DrainCluster(t.Context(), "east", on)
			return err
		})
	}

	login := siteUsers + "\n---\n" + strings.Replace(
		sitePolicy("login", "Service", "basicAuth: {secretRef: {name: users}}"), "name: web", "name: shop", 1)
	e.applyObjects(login)
	wantStatus("401")
	drain(true)
	wantDrained(true, "east", "node2")
	e.kill(agent("node2"))
	drain(false)
	wantDrained(false, "west", "node1")

	e.kill(agent("node1"))
	e.kill(store)
	e.must(os.RemoveAll(e.bed.Internals().Path("east", "kvstore", "data")))
	e.start(store)

	// Start returns once an agent is healthy, which needs the lost Secret.
	var starting errgroup.Group
	starting.Go(func() error { return e.bed.Start(t.Context(), agent("node2")) })
	e.eventually("node2 writes its drain back", func() string {
		if log, _ := os.ReadFile(e.bed.AgentLog("east", "node2")); !strings.Contains(string(log), "east/drain") {
			return "its log does not say so"
		}
		return ""
	})
	starting.Go(func() error { return e.bed.Start(t.Context(), agent("node1")) })
	wantDrained(false, "east", "node1")
	wantDrained(false, "east", "node2")

	const unrelated = "{apiVersion: v1, kind: ConfigMap, metadata: {name: other}}"
	e.ask(func(c *api.Client) error {
		if _, err := c.ApplyServices(t.Context(), []byte(shop)); err != nil {
			return err
		}
		_, err := c.ApplyGatewayObjects(t.Context(), []byte(unrelated), "default")
		if err == nil || !strings.Contains(err.Error(), "Secret/default/users") {
			t.Errorf("an apply without the lost Secret: %v", err)
		}
		return nil
	})
	e.shop = e.serviceURL("east", false)
	wantStatus("401")

	e.applyObjects(login + "\n---\n" + unrelated)
	e.ask(func(c *api.Client) error {
		_, err := c.DeleteGatewayObject(t.Context(), "routepolicy/login", "default")
		return err
	})
	wantStatus("200")
	e.must(starting.Wait())
	wantDrained(false, "west", "node1")
}
