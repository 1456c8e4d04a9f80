package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
)

// drillWorkload takes a namespace and a cluster.
const drillWorkload = `{apiVersion: v1, kind: Namespace, metadata: {name: %[1]s}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web, namespace: %[1]s}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: %[1]s, labels: {app: web}},
  spec: {serviceAccountName: web, containers: [{name: web, image: causeway/clustermesh,
    args: [testbed, serve, --name, %[2]s/%[1]s],
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 10}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: %[1]s, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
`

// kubeDrill has two clusters, of which east hides the namespace billing.
type kubeDrill struct {
	*kube
	// dir has the files that the manual says to save.
	dir string
}

// drillClient is a pod, and its namespace's Service.
type drillClient struct {
	*party
	service netip.AddrPort
}

func (d kubeDrill) deploy(cluster, namespace string) drillClient {
	d.Helper()
	if _, err := d.try(fmt.Sprintf(drillWorkload, namespace, cluster), "--context", cluster, "apply", "-f", "-"); err != nil {
		d.Fatal(err)
	}
	m := kubeMesh{d.kube, namespace}
	ip := addr(m.in(cluster, "wait", "--for=condition=Ready", "pod/web", inTime, "-o", "jsonpath={.status.podIP}"))
	netns, err := kubePlatform{kube: d.kube}.namespaceOf(&matrixPod{cluster: cluster, ip: ip})
	if err != nil {
		d.Fatal(err)
	}
	service := addr(m.in(cluster, "get", "service/web", "-o", "jsonpath={.spec.clusterIP}"))
	return drillClient{partyAt(cluster+"/"+namespace, netns, ip), netip.AddrPortFrom(service, 80)}
}

func (d kubeDrill) awaitServers(c drillClient, want ...string) {
	d.Helper()
	d.within(2*time.Minute, fmt.Sprint(c.name, " is served by ", want), func() string {
		var seen []string
		for range 30 {
			server, err := askServer(c.party, c.service)
			if err != nil {
				return err.Error()
			}
			seen = append(seen, server)
		}
		seen = slices.Compact(slices.Sorted(slices.Values(seen)))
		if !slices.Equal(seen, want) {
			return fmt.Sprint("it is served by ", seen)
		}
		return ""
	})
}

// enter types the manual's commands into a shell.
func (d kubeDrill) enter(commands []string) {
	d.Helper()
	for _, command := range commands {
		cmd := exec.CommandContext(d.Context(), "sh", "-c", command)
		cmd.Dir, cmd.Env = d.dir, []string{
			"KUBECONFIG=" + d.bed.Kubeconfig(), "HOME=" + d.dir, "PATH=" + d.dir + ":" + d.bed.BinDir() + ":" + os.Getenv("PATH"),
		}
		began := time.Now()
		out, err := cmd.CombinedOutput()
		d.Logf("%s $ %s\n%s", began.Format(time.TimeOnly), command, out)
		if err != nil {
			d.Fatal(err)
		}
	}
}

// install installs and connects both clusters, and saves their files.
func (d kubeDrill) install() {
	write := func(err error) {
		if err != nil {
			d.Fatal(err)
		}
	}
	helms := map[string]*helm{}
	args := map[string][]string{}
	for _, c := range []string{"east", "west"} {
		server := d.kubectl("--context", c, "get", "endpointslices", "kubernetes", "-o", "jsonpath={.endpoints[0].addresses[0]}")
		helms[c] = d.helm(4, c)
		args[c] = helms[c].apply("install",
			fmt.Sprintf("{clusterName: %s, apiServer: {host: %q}, etcd: {members: 1, nodes: [node1]}}", c, server))
	}
	d.inBoth(func(c string) (string, error) { return helms[c].try(args[c]...) })
	deploy, err := filepath.Abs("../../deploy")
	write(err)
	write(os.Symlink(deploy, filepath.Join(d.dir, "deploy")))
	write(os.Symlink(helms["east"].program, filepath.Join(d.dir, "helm")))
	d.enter([]string{
		"clustermesh values --context east >east.yaml",
		"clustermesh connect --context east --to west --dry-run --output-dir clusters --export shop --import shop",
		"kubectl --context east apply -f clusters/east", "kubectl --context west apply -f clusters/west",
		"kubectl --context east wait peering/west --for=condition=Ready " + inTime,
	})
}

func (d kubeDrill) logOnFailure() {
	for _, c := range []string{"east", "west"} {
		if d.Failed() {
			status, _ := d.clustermesh("status", "--verbose", "--context", c)
			objects, _ := d.try("", "--context", c, "get", "peerings,pods", "-A", "-o", "wide")
			logs, _ := d.try("", "--context", c, "-n", "causeway-system", "logs", "--tail=40", "--prefix",
				"-l", "app.kubernetes.io/component in (agent,controller,setup)")
			d.Logf("%s:\n%s\n%s\n%s", c, status, objects, logs)
		}
	}
}

// rebuild destroys east, and takes the manual's steps in the given order.
func (d kubeDrill) rebuild(shop, billing drillClient, order ...int) {
	d.awaitServers(shop, "east/shop", "west/shop")
	d.enter(append([]string{"rm -rf east.json east-pki"}, rebuildSteps(d.T, "What to save beforehand", 1)[0]...))
	runs := func() string {
		return d.kubectl("--context", "west", "-n", "causeway-system", "get", "pods", "-o",
			"jsonpath={.items[*].status.containerStatuses[*].containerID}")
	}
	before := runs()
	if err := d.bed.Kill(d.Context(), testbed.Victim{Kind: "cluster", Cluster: "east"}); err != nil {
		d.Fatal(err)
	}
	d.awaitServers(shop, "west/shop")

	var hidden atomic.Pointer[party]
	in := newInvariants(d.T)
	defer in.stop()
	in.keep("requests in west", func() string {
		if server, err := askServer(shop.party, shop.service); err != nil || !strings.HasSuffix(server, "/shop") {
			return fmt.Sprintf("served by %q, %v", server, err)
		}
		return ""
	})
	in.keep("scope checks from west", func() string {
		if server, err := askServer(billing.party, billing.service); server != billing.name {
			return fmt.Sprintf("billing is served by %q, %v", server, err)
		}
		if pod := hidden.Load(); pod != nil {
			if conn, err := shop.dial("tcp", pod.at(8080), silence); err == nil {
				conn.Close()
				return "west reaches " + pod.name
			}
		}
		return ""
	})
	in.keep("statuses of west", func() string {
		wait.Sleep(in.ctx, 3*time.Second) // Each costs a process.
		status, _ := d.clustermesh("status", "--verbose", "--context", "west")
		return blamedFirewall(status)
	})
	if err := d.bed.Internals().Wipe(d.Context(), "east"); err != nil {
		d.Fatal(err)
	}
	steps := rebuildSteps(d.T, "With Helm and Peerings", 4)
	d.enter(steps[0])
	eastBilling := d.deploy("east", "billing") // early, so that the scope has something to hide
	hidden.Store(eastBilling.party)
	for _, step := range order {
		d.enter(steps[step-1])
	}
	eastShop := d.deploy("east", "shop")
	d.enter(steps[3])
	d.awaitServers(shop, "east/shop", "west/shop")
	d.awaitServers(eastShop, "east/shop", "west/shop")
	d.awaitServers(eastBilling, "east/billing")
	d.enter([]string{
		"clustermesh status --context west --wait 2m", "kubectl --context west wait peering/east --for=condition=Ready " + inTime,
	})
	if after := runs(); after != before {
		d.Errorf("west ran %s, and now runs %s", before, after)
	}
}

// East loses its node and its control plane, and is rebuilt as the manual says.
func TestKubernetesDisasterDrill(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 4)
	parallel(t)
	d := kubeDrill{ownKubernetes(t, testbed.Options{Nodes: 1, Bare: true}), t.TempDir()}
	defer d.logOnFailure()
	d.install()
	d.deploy("east", "shop")
	shop := d.deploy("west", "shop")
	billing := d.deploy("west", "billing")
	d.rebuild(shop, billing, 2, 3)
	d.rebuild(shop, billing, 3, 2)
}
