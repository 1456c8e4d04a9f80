//go:build machine

package e2e

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// The VM's workloads. No other pod is scheduled there, because it has only their
// images.
const machineManifest = `
apiVersion: v1
kind: Node
metadata: {name: machine, labels: {topology.kubernetes.io/zone: east-machine}}
spec: {podCIDR: PODCIDR, podCIDRs: [PODCIDRS], taints: [{key: machine, effect: NoSchedule}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: root}
spec:
  selector: {matchLabels: {app: root}}
  template:
    metadata: {labels: {app: root}}
    spec:
      nodeSelector: {kubernetes.io/hostname: machine}
      tolerations: [{operator: Exists}]
      hostNetwork: true
      hostPID: true
      terminationGracePeriodSeconds: 0
      containers:
      - {name: root, image: ` + toolsImage + `, securityContext: {privileged: true}}
`

// machineShop is a global service. Its pods have all three kinds of probes.
const machineShop = `
apiVersion: v1
kind: Service
metadata:
  name: shop
  annotations: {service.cilium.io/global: "true"}
spec: {type: NodePort, ipFamilyPolicy: RequireDualStack, selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      nodeSelector: {kubernetes.io/hostname: NODE}
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: IMAGE
        args: [netexec]
        startupProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, failureThreshold: 300}
        readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
        livenessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
`

// TestMachine has Causeway on a node that is a whole machine, with Debian's kernel, systemd, udev
// and containerd, and the real kubelet and kube-proxy, as people have them. The
// machine runs its cluster's agent, etcd, controllers, Jobs and gateway proxy.
func TestMachine(t *testing.T) {
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 1, Bare: true, SameRanges: true,
		Network:   testbed.NetworkCNI,
		NodeGrace: time.Hour, // A busy emulated machine renews its lease late.
	})
	state := mustState(t, k.bed)
	c := &state.Clusters[0]
	node, dns := k.bed.Internals().ExtraNode(c, "machine", machineNumber)
	pods := node.PodCIDRs
	all := plan.ClusterPodCIDRs(c.ID)
	config := machineConfig{
		Name: node.Name, UnderlayMAC: "52:54:00:00:00:01", PublicMAC: "52:54:00:00:00:02",
		Underlay: plan.OnUnderlay([]netip.Addr{node.Address})[0], Public: plan.PublicAddresses(c.ID, machineNumber), Routers: plan.WorldRouters,
		Resolver: plan.WorldHosts[0], ClusterDNS: dns, ClusterDomain: "cluster.local", PodCIDRs: fmt.Sprint(all[0], ",", all[1]), PauseImage: toolsImage,
	}
	m := &machine{kube: k, began: time.Now()}
	disk, root := machineDisk(t, k.bed, c, node, config)
	m.step("its disk is made")
	k.apply("east", strings.NewReplacer("PODCIDRS", fmt.Sprintf("%q, %q", pods[0], pods[1]), "PODCIDR", pods[0].String()).Replace(machineManifest))
	m.console = bootMachine(t, k.bed, c, disk, root, config)
	k.within(15*time.Minute, "the machine is a node, on which a pod runs", func() string {
		phase, err := k.try("", "--context", "east", "get", "pods", "-l", "app=root", "-o", "jsonpath={.items[*].status.phase}")
		if err != nil || phase != "Running" {
			return fmt.Sprintf("its pod is %q, %v", phase, err)
		}
		return ""
	})
	m.step("its first pod runs")
	before := m.traces()

	// Each takes many minutes, and can be selected alone with -run.
	if !t.Run("by the CLI", func(t *testing.T) { m.in(t).byCLI(node, config, before) }) {
		return // Causeway may still be installed.
	}
	t.Run("by Helm", func(t *testing.T) { m.in(t).byHelm(before) })
	t.Run("by its package", func(t *testing.T) { m.byPackage(t, node) })
}

// byCLI installs Causeway in both clusters, uses its features and uninstalls it.
func (m *machine) byCLI(node testbed.NodeState, config machineConfig, before []string) {
	t := m.T
	k := m.kube
	defer func() {
		if t.Failed() {
			m.logPods()
		}
	}()
	common := []string{"install", "--image", productImage, "--etcd-members", "1", "--workload-identity", "--timeout", "20m"}
	k.must(slices.Concat(common, []string{"--context", "east"}, machineFlags)...)
	k.must(slices.Concat(common, []string{"--context", "west"})...)
	m.step("Causeway is installed")
	// The machine is still busy starting, which can exceed connect's deadlines.
	k.within(20*time.Minute, "the clusters connect", func() string {
		if _, err := k.clustermesh("connect", "--context", "east", "--to", "west"); err != nil {
			t.Log(err)
			return err.Error()
		}
		return ""
	})
	m.applyOnBoth(machineShop, "agnhost")
	k.kubectl("--context", "east", "rollout", "status", "deployment/shop", "--timeout=10m")
	k.kubectl("--context", "west", "rollout", "status", "deployment/shop", "--timeout=2m")
	m.step("pods with probes are ready")

	names := map[string][]string{}
	for _, cluster := range []string{"east", "west"} {
		names[cluster] = strings.Fields(k.kubectl("--context", cluster, "get", "pods", "-l", "app=shop", "-o", "jsonpath={.items[*].metadata.name}"))
	}
	pod := names["east"][0]
	t.Run("exec and logs", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		if got := k.kubectl("--context", "east", "exec", pod, "--", "hostname"); got != pod {
			t.Errorf("a pod says that it is %q, and is %s", got, pod)
		}
		if got := k.kubectl("--context", "east", "logs", pod); !strings.Contains(got, "Started HTTP server on port 8080") {
			t.Errorf("its log is %q", got)
		}
	})
	t.Run("the world", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		for i, host := range []string{plan.WorldWeb, "[" + plan.WorldHosts[1].String() + "]"} {
			var served testbed.Served
			answer, err := k.try("", "--context", "east", "exec", pod, "--", "wget", "-qO-", "http://"+host+"/")
			if err == nil {
				err = json.Unmarshal([]byte(answer), &served)
			}
			if err != nil {
				t.Fatalf("%v; cluster DNS says:\n%s", err, k.kubectl("--context", "east", "-n", "kube-system", "logs", "deployment/coredns"))
			}
			client, err := netip.ParseAddrPort(served.Client)
			if want := config.Public[i].Addr(); err != nil || client.Addr() != want {
				t.Errorf("the machine outside was asked by %s, want %s", served.Client, want)
			}
		}
	})
	t.Run("a global service", func(t *testing.T) {
		k := &kube{T: t, bed: k.bed}
		for _, from := range []string{"east", "west"} {
			command := []string{"wget", "-qO-", "http://shop/hostname"}
			if from == "west" {
				command = []string{"curl", "-s", "http://shop/hostname"}
			}
			var seen []string
			k.eventually("all pods answer "+from, func() string {
				name := k.kubectl(append([]string{"--context", from, "exec", names[from][0], "--"}, command...)...)
				if !slices.Contains(seen, name) {
					seen = append(seen, name)
				}
				if len(seen) < 4 {
					return fmt.Sprintf("only %q", seen)
				}
				return ""
			})
		}
	})
	t.Run("a node port on both links", func(t *testing.T) {
		port := k.kubectl("--context", "east", "get", "service", "shop", "-o", "jsonpath={.spec.ports[0].nodePort}")
		all := slices.Concat(names["east"], names["west"])
		for from, addresses := range map[string][]netip.Addr{
			k.bed.Internals().WorldNS(): {config.Public[0].Addr(), config.Public[1].Addr()}, k.bed.Internals().KVStoreNS("west"): {node.Address},
		} {
			for _, a := range addresses {
				if name, err := getFrom(t.Context(), k.bed, from, "http://"+net.JoinHostPort(a.String(), port)+"/hostname"); err != nil || !slices.Contains(all, name) {
					t.Errorf("the node port at %s answers %q, %v", a, name, err)
				}
			}
		}
	})
	t.Run("the kernel's WireGuard", func(t *testing.T) {
		m := m.in(t)
		if kinds := m.inMachine("cat /sys/class/net/*/uevent"); !strings.Contains(kinds, "DEVTYPE=wireguard") {
			t.Errorf("the machine has no link of that kind:\n%s", kinds)
		}
	})
	t.Run("workload identity", func(t *testing.T) { m.in(t).checkSVID() })
	t.Run("a Gateway", func(t *testing.T) { m.in(t).checkGateway(config.Public[0].Addr()) })
	t.Run("status", func(t *testing.T) { m.in(t).wantHealthy() })
	if t.Failed() {
		m.logPods() // before they are deleted
	}
	m.step("all works")

	for _, cluster := range []string{"east", "west"} {
		k.kubectl("--context", cluster, "delete", "deployment,service", "shop", "--wait")
	}
	m.eventually("pods are gone", func() string {
		return k.kubectl("--context", "east", "get", "pods", "-l", "app=shop", "-o", "name")
	})
	k.must("disconnect", "west", "--context", "east")
	m.eventually("the list of peers, which uninstall reads, follows the disconnect", func() string {
		state := k.kubectl("--context", "east", "-n", install.DefaultNamespace, "get", "configmap", etcdkeeper.StateName,
			"-o", "jsonpath={.data}")
		if strings.Contains(state, "west") {
			return state
		}
		return ""
	})
	if out := k.must("uninstall", "--context", "east", "--yes", "--purge"); strings.Contains(out, "warning") {
		t.Error("uninstall warned")
	}
	m.wantClean(before)
	if left := m.inMachine("find /var/lib/causeway -path '*/etcd/*' -type f"); left != "" {
		t.Errorf("etcd's data after --purge:\n%s", left)
	}
	// West's attempts to reconnect would keep the machine's next etcd busy.
	if _, err := k.clustermesh("uninstall", "--context", "west", "--yes", "--purge"); err != nil {
		t.Error(err)
	}
	m.step("Causeway is uninstalled")
}

// byPackage has the machine join a cluster without Kubernetes, as docs/use/hosts.md#manual-setup says.
func (m *machine) byPackage(t *testing.T, node testbed.NodeState) {
	m = m.in(t)
	west := mustState(t, m.bed).Clusters[1]
	store := net.JoinHostPort(west.KVStore.Address.String(), "2390")
	pki := filepath.Join(t.TempDir(), "pki")
	ctx, stop := context.WithCancel(t.Context())
	kvstore := exec.CommandContext(ctx, "ip", "netns", "exec", m.bed.Internals().KVStoreNS("west"), m.bed.Internals().Binary(), "kvstore",
		"--data-dir", t.TempDir(), "--listen-client", store, "--pki", pki, "--cluster", "plain")
	said, err := kvstore.StdoutPipe()
	if err == nil {
		err = kvstore.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() { stop(); _ = kvstore.Wait() }()
	if line, err := bufio.NewReader(said).ReadString('\n'); err != nil {
		t.Fatalf("the store says %q: %v", line, err)
	}
	var files bytes.Buffer
	for _, name := range []string{"ca.crt", "agent.crt", "agent.key"} {
		text, err := os.ReadFile(filepath.Join(pki, name))
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&files, "umask 077; cat >/etc/causeway/pki/%s <<'END'\n%sEND\n", name, text)
	}
	// The machine joins another mesh, so it must forget the old one.
	m.inMachine("rm -rf /var/lib/causeway")
	m.inMachine("dpkg -i /root/causeway_*_amd64.deb && rm -f /usr/local/bin/clustermesh && mkdir -p /etc/causeway/pki\n" + files.String() + `
cat >/etc/causeway/agent.yaml <<'END'
cluster: {name: plain, podCIDRs: [10.9.0.0/16], serviceCIDRs: [100.64.192.0/20]}
node: {address: ` + node.Address.String() + `, podCIDRs: [10.9.1.0/24]}
kvstore: {endpoints: ["https://` + store + `"]}
END
systemctl enable --now causeway-agent`)
	if said := m.inMachine("clustermesh status --wait 10m"); !strings.HasPrefix(said, "plain/machine: ok") {
		t.Errorf("the node has not joined:\n%s\n%s", said, m.inMachine("journalctl -u causeway-agent --no-pager | tail -n 30"))
	}
	m.inMachine("dpkg --purge causeway")
	if left := m.inMachine("systemctl is-active causeway-agent || true; ls /usr/bin/clustermesh 2>/dev/null || true"); left != "inactive" {
		t.Errorf("after its removal: %s", left)
	}
}

// isDocumented reports whether docs/use/install.md lists a leftover.
func isDocumented(trace string) bool {
	setting, _, _ := strings.Cut(trace, " = ")
	return strings.HasSuffix(setting, ".accept_ra") || setting == "net.ipv4.conf.all.send_redirects" ||
		slices.Contains([]string{"file /var/lib/causeway", "file /run/causeway", "file /run/netns", "file /run/wireguard"}, trace)
}

// machine is the whole machine among the nodes.
type machine struct {
	*kube
	began   time.Time
	console string
}

// eventually is more patient than a kube's, because the machine can be overloaded
// for many minutes.
func (m *machine) eventually(what string, problem func() string) {
	m.Helper()
	m.within(20*time.Minute, what, problem)
}

func (m *machine) step(what string) {
	m.Logf("after %s: %s", time.Since(m.began).Round(time.Second), what)
}

// inMachine runs a shell command as root on the VM's host, and returns its
// output. The shell's path is absolute to avoid the pod's BusyBox, which has its
// own dpkg.
func (m *machine) inMachine(command string) string {
	m.Helper()
	return m.kubectl("--context", "east", "exec", "daemonset/root", "--", "nsenter", "-t", "1", "-m", "-n", "-p", "--",
		"/bin/sh", "-c", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin; "+command)
}

// traces lists the VM's interfaces, addresses, routes, rules, sysctls, pinned
// programs, files, mounts, cgroups and processes.
func (m *machine) traces() []string {
	m.Helper()
	return strings.Split(m.inMachine(`
ip -o link | sed 's/^[0-9]*: \([^:@]*\).*/link \1/'
ip -o address | awk '{ print "address", $2, $4 }'
for f in -4 -6; do ip $f rule | sed "s/^/rule $f /"; ip $f route show table all | sed "s/ expires.*//; s/^/route $f /"; done
tc qdisc show | sed 's/^/qdisc /'
nft list tables 2>/dev/null
nft list ruleset 2>/dev/null | grep -i -e causeway -e 0x.*mark | sort -u
sysctl -a 2>/dev/null | grep -E '^net\.(core|ipv4|ipv6|bridge|netfilter)' | grep -vE 'nf_conntrack_count|\.neigh\.|_mem|random|tcp_fastopen_key|stable_secret'
find /sys/fs/bpf /etc/cni /opt/cni /run/wireguard /run/netns 2>/dev/null | sed 's/^/file /'
find / -xdev \( -iname '*causeway*' -o -iname '*clustermesh*' \) -not -path '/proc/*' -not -path '/var/lib/containerd/*' -not -path '/var/log/*' -not -path '/var/lib/images/*' | sed 's/^/file /'
find /run /sys/fs/cgroup -iname '*causeway*' -not -path '/run/containerd/*' | sed 's/^/file /'
grep -i causeway /proc/mounts | sed 's/^/mount /'
ps -eo comm= | grep -i -e clustermesh -e wireguard-go | sed 's/^/process /'
true`), "\n")
}

// getFrom sends an HTTP request from a network namespace.
func getFrom(ctx context.Context, b *testbed.Bed, ns, url string) (string, error) {
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		return b.Internals().DialIn(ctx, ns, network, address)
	}}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	resp, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
	return string(body), err
}
