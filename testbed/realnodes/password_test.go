package realnodes

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/kubeadm"
)

// TestPassword gives a Service a password after the README's installation. It must hold on every way
// to the pods, also to those that start later, while the kubelet and a listed scraper reach them.
func TestPassword(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t, kubeadm.Cluster{Name: "east", Nodes: 2},
		kubeadm.Cluster{Name: "west", Nodes: 2, Network: kubeadm.PTP, PodCIDR: "10.245.0.0/16", ServiceCIDR: "10.97.0.0/16"})
	b.install(map[string]string{"east": "", "west": "--mode chained"})
	b.clustermesh("east", "connect", "--to", "west")

	for _, c := range b.Clusters {
		b.apply(c.Name, "password.yaml", c.Name)
	}
	awaitPayPods(b)
	for _, c := range b.Clusters {
		b.awaitServers(c.Name+"/client", "http://side-l7", "east", "west")
		b.awaitServers(c.Name+"/client", "http://side", c.Name)
	}

	for _, c := range b.Clusters {
		b.apply(c.Name, "password-policy.yaml", nil)
	}
	b.part("running pods", testPassword)
	b.part("metrics", testMetricsStayInTheirCluster)

	for _, c := range b.Clusters {
		b.kubectl(c.Name, "rollout", "restart", "daemonset/pay")
	}
	awaitPayPods(b)
	b.part("new pods", testPassword)
	b.part("power cut", testPasswordThroughReboot)
}

// testPasswordThroughReboot tries the nodes' ports all the time, while kube-proxy and portmap
// may be back before the agents.
func testPasswordThroughReboot(b bed) {
	var urls []string
	for _, n := range b.Nodes() {
		for _, port := range []int{30402, 30403, 8402} {
			urls = append(urls, fmt.Sprint("http://", n.Address(), ":", port))
		}
	}

	var clients []*exec.Cmd
	logs := make([]strings.Builder, len(urls))
	for i, url := range urls {
		client := b.command("outside", "workload", "repeat", url)
		client.Stdout = &logs[i]
		b.must(client.Start())
		clients = append(clients, client)
	}

	reboot(b, nodeAddresses(b))
	for _, n := range b.Nodes() {
		b.awaitServers("outside", fmt.Sprint("http://ann:secret@", n.Address(), ":30402"), "east", "west")
	}

	for i, client := range clients {
		b.must(client.Cancel())
		_ = client.Wait() // It has been killed.

		log := logs[i].String()
		if served := strings.Count(log, `"east `) + strings.Count(log, `"west `); served > 0 || log == "" {
			b.t.Errorf("%s has served %d of %d requests without a password", urls[i], served, strings.Count(log, "\n"))
		}
	}
}

func awaitPayPods(b bed) {
	for _, c := range b.Clusters {
		b.kubectl(c.Name, "rollout", "status", "daemonset/pay", inTime)
		b.awaitPods(c.Name)
	}
}

func testPassword(b bed) {
	var fronts, sides []string
	podURLs := map[string][]string{}
	for _, c := range b.Clusters {
		b.kubectl(c.Name, "wait", "routepolicy/pay", "--for=condition=causeway.io/Enforced", inTime)
		for _, n := range b.Nodes(c.Name) {
			fronts = append(fronts, fmt.Sprint(n.Address(), ":30402"))
			sides = append(sides, fmt.Sprint("http://", n.Address(), ":30403"), fmt.Sprint("http://", n.Address(), ":8402"))
		}
		for ip := range strings.FieldsSeq(b.kubectl(c.Name, "get", "pods", "-l", "app=pay", "-o", "jsonpath={.items[*].status.podIP}")) {
			podURLs[c.Name] = append(podURLs[c.Name], "http://"+ip+":8080")
		}
	}

	wantPassword := func(place string, addresses ...string) {
		for _, address := range addresses {
			b.awaitServers(place, "http://"+address, "failed: 401 Unauthorized")
			b.awaitServers(place, "http://ann:secret@"+address, "east", "west")
		}
	}
	wantPassword("outside", fronts...)
	wantRefused(b, "outside", sides)

	for _, c := range b.Clusters {
		wantPassword(c.Name+"/client", append(fronts, "pay")...)
		wantRefused(b, c.Name+"/client", slices.Concat(sides, podURLs["east"], podURLs["west"], []string{"http://side", "http://side-l7"}))

		for _, url := range append(podURLs[c.Name], "http://side") {
			b.awaitServers(c.Name+"/scraper", url, c.Name)
		}
		const restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}"
		if got := b.kubectl(c.Name, "get", "pods", "-l", "app=pay", "-o", restarts); strings.Trim(got, "0 \n") != "" {
			b.t.Errorf("probes have failed in %s: the pods have restarted %s times", c.Name, got)
		}
	}
	wantRefused(b, "east/scraper", podURLs["west"])
	b.awaitHealthy()
}

// wantRefused requests each URL often enough to try all of its backends.
func wantRefused(b bed, place string, urls []string) {
	b.t.Helper()
	urls = slices.Repeat(urls, 8)
	results, err := b.probe(place, urls...)
	b.must(err)

	for i, result := range results {
		if !strings.HasPrefix(result, "failed") {
			b.t.Errorf("%s got %q from %s without a password", place, result, urls[i])
		}
	}
}
