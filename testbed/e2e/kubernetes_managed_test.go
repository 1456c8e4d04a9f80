package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func TestKubernetesOnAWSAndCalico(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "iptables")
	parallel(t)
	networks := map[string]testbed.Network{"east": testbed.NetworkAWS, "west": testbed.NetworkCalico}
	testManaged(t, testbed.Options{Nodes: 2, NetworkOf: networks, NodeDomain: "ec2.internal"}, map[string][]string{
		"east": {"CNI plugin: AWS VPC CNI", "pod CIDRs: unknown", "VPC security groups", "no default StorageClass"},
		"west": {"CNI plugin: Calico", "Calico IPAM", "pod CIDRs: 10.2.0.0/16", "VXLAN port: 4799"},
	})
}

func TestKubernetesOnAzure(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	networks := map[string]testbed.Network{"east": testbed.NetworkAzure, "west": testbed.NetworkAzureOverlay}
	testManaged(t, testbed.Options{Nodes: 1, NetworkOf: networks}, map[string][]string{
		"east": {"CNI plugin: Azure CNI\n", "pod CIDRs: unknown"},
		"west": {"CNI plugin: Azure CNI Overlay", "pod CIDRs: 10.2.0.0/16"},
	})
}

func TestKubernetesOnAWSInOneSubnet(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "iptables")
	parallel(t)
	detected := []string{"CNI plugin: AWS VPC CNI", "pod CIDRs: unknown"}
	testManaged(t, testbed.Options{Nodes: 1, Network: testbed.NetworkAWS, SameRanges: true}, map[string][]string{"east": detected, "west": detected})
}

// testManaged installs Causeway with no flag but the mode, connects the
// clusters and runs the connectivity test. The clusters' own traffic must not
// fail during that, nor when the agents crash or are uninstalled.
func testManaged(t *testing.T, o testbed.Options, detected map[string][]string) {
	o.Clusters = []string{"east", "west"}
	o.Bare = true
	k := ownKubernetes(t, o)
	m := k.mesh("before", o.Nodes, 0)
	inBoth := func(args ...string) map[string]string {
		t.Helper()
		outs := make([]string, 2)
		errs := make([]error, 2)
		var both sync.WaitGroup
		for i, c := range o.Clusters {
			both.Go(func() { outs[i], errs[i] = k.clustermesh(slices.Concat(args, []string{"--context", c})...) })
		}
		both.Wait()
		for _, err := range errs {
			if err != nil {
				t.Fatal(err)
			}
		}
		return map[string]string{"east": outs[0], "west": outs[1]}
	}

	const rate = 10
	stops := map[string]func() *testbed.LoadResult{}
	for _, c := range o.Clusters {
		m.in(c, "expose", "deployment/shop", "--name", "own", "--port", "80", "--target-port", "8080")
		m.eventually("the Service own in "+c, func() string {
			if got := m.answersAt(c, "http://own/hostname", 30); len(got) != o.Nodes {
				return fmt.Sprint("responses: ", got)
			}
			return ""
		})
		stops[c] = m.send(c, "http://own/hostname", rate)
	}
	began := time.Now()

	for c, out := range inBoth("install", "--mode", "chained") {
		t.Logf("install in %s:\n%s", c, out)
		for _, want := range detected[c] {
			if !strings.Contains(out, want) {
				t.Errorf("install in %s did not print %q", c, want)
			}
		}
	}
	k.must("connect", "--context", "east", "--to", "west")
	if out, err := k.clustermesh("connectivity", "test", "--context", "east", "--context", "west"); err != nil {
		t.Error(err)
	} else {
		t.Log(out)
	}
	// These pods started before Causeway was installed.
	servers := slices.Concat(m.pods("east"), m.pods("west"))
	for _, c := range o.Clusters {
		m.waitAnswers(c, servers...)
	}
	if !o.SameRanges {
		switchToRealIPs(m, o.NetworkOf["east"])
	}
	// The mesh must not capture other machines in the VPC.
	for _, c := range mustState(t, k.bed).Clusters {
		for _, from := range o.Clusters {
			if got := m.in(from, "exec", "client", "--", "curl", "-sS", "-m", "20", "-D-", fmt.Sprintf("http://%s:%d/", c.VM, testbed.VMPort)); !strings.Contains(got, c.Name+"/vm") {
				t.Errorf("a pod of %s asked the VM of %s: %s", from, c.Name, got)
			}
		}
	}

	for _, c := range o.Clusters {
		k.kubectl("--context", c, "-n", "causeway-system", "delete", "pods", "-l", "app.kubernetes.io/component=agent", "--grace-period=0", "--force")
	}
	for _, c := range o.Clusters {
		k.kubectl("--context", c, "-n", "causeway-system", "rollout", "status", "daemonset/causeway-agent", inTime)
		m.waitAnswers(c, servers...)
	}

	inBoth("uninstall", "--yes")
	for _, c := range o.Clusters {
		m.waitAnswers(c, m.pods(c)...)
		m.in(c, "run", "afterwards", "--image", "agnhost")
	}
	lasted := time.Since(began)
	for _, c := range o.Clusters {
		m.in(c, "wait", "--for=condition=Ready", "pod/afterwards", inTime)
		m.wantAllAnswered("the own traffic of "+c, stops[c](), rate, lasted)
	}
}

// switchToRealIPs declares the subnet of east's pods, and switches both clusters
// under traffic.
func switchToRealIPs(m *kubeMesh, east testbed.Network) {
	const rate = 10
	stop := m.sendFrom("west", "switching", "http://shop/hostname", rate)
	began := time.Now()
	m.must(append([]string{"upgrade", "--context", "east"}, m.vpcPodCIDRFlags("east", east)...)...)
	command := []string{"peers", "set-pod-ips", "west", "real", "--context", "east", "--peer-context", "west"}
	m.eventually("west knows the subnet", func() string {
		if _, err := m.clustermesh(append(command, "--dry-run")...); err != nil {
			return err.Error()
		}
		return ""
	})
	m.Log(m.must(command...))
	podIP := func(cluster string, pod string) string {
		return m.in(cluster, "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	}
	for from, to := range map[string]string{"east": "west", "west": "east"} {
		url := "http://" + podIP(to, m.pods(to)[0]) + ":8080/clientip"
		if got := m.in(from, "exec", "client", "--", "curl", "-sS", "-m", "20", url); !strings.HasPrefix(got, podIP(from, "client")+":") {
			m.Errorf("%s sees the client in %s as %s", to, from, got)
		}
	}
	lasted := time.Since(began)
	m.wantAllAnswered("the switch to real IPs", stop(), rate, lasted)
}
