package testbed

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"causeway/identity/pki"
	"causeway/k8s/cni"
	"causeway/testbed/internal/host"

	"sigs.k8s.io/yaml"
)

// loopbackPlugin is the CNI plugin that the runtime calls first for every pod.
const loopbackPlugin = "loopback"

func (l kubeLayout) kubeletLog(cluster, n string) string { return l.path(cluster, n, "kubelet.log") }
func (l kubeLayout) cni(cluster, n string, parts ...string) string {
	return l.path(append([]string{cluster, n, "cni"}, parts...)...)
}
func (l kubeLayout) imagesFile() string { return l.path("bin", "images.yaml") }
func (l kubeLayout) imagesCert() string { return l.path("bin", "localhost") }

func (l layout) kubeletDir(cluster, n string) string { return l.path(cluster, n, "kubelet") }

func cgroupKubelet(cluster, n string) string { return filepath.Join(cluster, n, "kubelet") }

// image maps a container image to a local command, because the bed pulls no images.
type image struct {
	// Image is a pattern of names, in which * is any text.
	Image string `json:"image"`
	// Command and Args are the image's ENTRYPOINT and CMD.
	Command []string `json:"command,omitempty"`
	Args    []string `json:"args,omitempty"`
	// Env is the image's environment.
	Env map[string]string `json:"env,omitempty"`
	// Files that only the image has, by their path in it.
	Files map[string]string `json:"files,omitempty"`
}

// kubeletRunner starts the kubelets and waits for their nodes.
type kubeletRunner struct {
	layout
	store         *stateStore
	controlPlanes *controlPlaneRunner
	networks      *podNetworking
}

// images returns the bed's image table. The first match applies.
func (kr *kubeletRunner) images() []image {
	program := func(name string) []string { return []string{filepath.Join(kr.binDir(), name)} }
	// Files that Kubernetes' e2e tests expect in their image.
	agnhost := map[string]string{
		"/agnhost": filepath.Join(kr.binDir(), agnhostProgram), "/coredns": filepath.Join(kr.binDir(), "coredns"),
		"/localhost.crt": kr.kube().imagesCert() + ".crt", "/localhost.key": kr.kube().imagesCert() + ".key",
	}
	images := []image{
		{Image: "*pause*", Command: program(agnhostProgram), Args: []string{"pause"}},
		{Image: "*agnhost*", Command: program(agnhostProgram), Args: []string{"pause"}, Files: agnhost},
		{Image: "*nginx*", Command: program(agnhostProgram), Args: []string{"netexec", "--http-port=80"}},
		{Image: "*jessie-dnsutils*", Args: []string{"sh"}},
		{Image: "*glibc-dns-testing*", Args: []string{"sh"}},
		{Image: "*" + conntrackProgram + "*", Command: program(conntrackProgram)},
		{Image: "*coredns*", Command: program("coredns")},
		{Image: "*kube-proxy*", Command: program("kube-proxy")},
		{Image: "*echo-basic*", Command: program(echoProgram)},
		{Image: "*causeway/serve*", Command: []string{kr.binary(), "testbed", "serve"}},
		// The program is where the real image has it.
		{
			Image: "*causeway/clustermesh*", Command: []string{"/clustermesh"},
			Files: map[string]string{"/clustermesh": kr.binary()},
		},
		{Image: "*busybox*", Args: []string{"sh"}},
		{Image: "*alpine*", Args: []string{"sh"}},
		{Image: "*debian*", Args: []string{"bash"}},
		{Image: "*curl*", Args: []string{"curl"}},
		{Image: "*netshoot*", Args: []string{"bash"}},
	}
	for i := range images {
		// The bed's programs are found in containers as on nodes.
		images[i].Env = map[string]string{
			"PATH": kr.binDir() + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		}
		// Pass on the resource limits of the bed's other processes.
		for _, name := range []string{"GOMAXPROCS", "GOGC"} {
			if value, set := os.LookupEnv(name); set {
				images[i].Env[name] = value
			}
		}
	}
	return images
}

// writeImages writes the table of images, which all kubelets read, and the certificate that one of them serves with.
func (kr *kubeletRunner) writeImages() error {
	authority, err := pki.NewAuthority("images", time.Now())
	if err != nil {
		return err
	}
	localhost, err := authority.Issue(pki.Request{User: "localhost", Server: true, Hosts: []string{"localhost", loopback.String()}}, time.Now())
	if err != nil {
		return err
	}
	if err := writePair(kr.kube().imagesCert(), localhost); err != nil {
		return err
	}
	doc, err := yaml.Marshal(kr.images())
	if err != nil {
		return err
	}
	return writeFile(kr.kube().imagesFile(), doc, 0o600)
}

// prepareCNI installs a node's CNI plugins and their configuration. A bare
// test-bed leaves Causeway's part to the installer.
func (pn *podNetworking) prepareCNI(c ClusterState, n NodeState, bare bool) (err error) {
	for _, dir := range []string{"conf", "bin"} {
		if err := os.MkdirAll(pn.kube().cni(c.Name, n.Name, dir), 0o700); err != nil {
			return err
		}
	}

	// A node without a pod network has no plugins at all, as on k3s.
	if c.Kubernetes != nil && (c.Chained || !bare) {
		if err := pn.linkPlugins(&c, &n, loopbackPlugin); err != nil {
			return err
		}
	}

	list := conflist{Version: "1.1.0"}
	if prepare := c.network().prepareNode; prepare != nil {
		if list, err = prepare(pn, &c, &n); err != nil {
			return err
		}
	}
	if bare {
		if err := pn.prepareBareNode(c.Name, n.Name); err != nil || list.file == "" {
			return err
		}
		return pn.writeNetwork(c, n, list)
	}
	if err := os.Symlink(cni.ProgramBeside(pn.binary()), pn.kube().cni(c.Name, n.Name, "bin", cni.Name)); err != nil {
		return err
	}
	own := map[string]any{
		"type": cni.Name, "socket": pn.socket(c.Name, n.Name), "logFile": pn.path(c.Name, n.Name, "cni.log"),
	}
	if c.Chained {
		own["chained"] = true
	}
	list.file = "10-causeway.conflist"
	list.Name = "causeway"
	list.Plugins = append(list.Plugins, own)
	return pn.writeNetwork(c, n, list)
}

// linkPlugins installs programs of the test-bed as CNI plugins of a node.
func (pn *podNetworking) linkPlugins(c *ClusterState, n *NodeState, names ...string) error {
	for _, name := range names {
		if err := os.Symlink(filepath.Join(pn.binDir(), name), pn.kube().cni(c.Name, n.Name, "bin", name)); err != nil {
			return err
		}
	}
	return nil
}

// writeNetwork writes a node's network configuration.
func (pn *podNetworking) writeNetwork(c ClusterState, n NodeState, list conflist) error {
	conf, err := json.MarshalIndent(list, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(pn.kube().cni(c.Name, n.Name, "conf", list.file), append(conf, '\n'), 0o600)
}

const (
	regionLabel = "topology.kubernetes.io/region"
	zoneLabel   = "topology.kubernetes.io/zone"
	zoneIDLabel = "topology.k8s.aws/zone-id"
)

// localityLabels returns the labels that Localities gives a node.
func (o *Options) localityLabels(cluster, node string) map[string]string {
	at := o.Localities[cluster+"/"+node].Or(o.Localities[cluster])
	labels := map[string]string{regionLabel: at.Region, zoneLabel: at.Zone, zoneIDLabel: at.ZoneID}
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
	if len(labels) == 0 {
		return nil
	}
	return labels
}

// zoneOf returns a node's zone. A cluster has three.
func (c *ClusterState) zoneOf(n *NodeState) string {
	return cmp.Or(n.Labels[zoneLabel], c.Name+"-"+string("abc"[(nodeNumber(n.Name)-1)%3]))
}

const statusNotReported = "it has not reported its status"

// initialNodeStatus holds until the kubelet reports its own. Without room for
// pods, the kubelet would reject those that are bound already. Without the
// condition, others would be scheduled before the node has a pod network, and
// their volume mounts would back off for minutes.
var initialNodeStatus = map[string]any{
	"allocatable": map[string]string{"pods": "110"},
	"conditions":  []map[string]string{{"type": "Ready", "status": "False", "message": statusNotReported}},
}

// nodesManifest returns Nodes with the fields that a cloud controller would set.
func nodesManifest(c *ClusterState, nodes ...NodeState) (string, error) {
	var all strings.Builder
	for _, n := range nodes {
		// A kubelet registers its Node with the OS label, by which DaemonSets select it.
		labels := map[string]string{zoneLabel: c.zoneOf(&n), "kubernetes.io/os": "linux"}
		spec := map[string]any{}
		if len(n.Taints) > 0 {
			spec["taints"] = n.Taints
		}
		if len(n.PodCIDRs) > 0 {
			spec["podCIDR"], spec["podCIDRs"] = n.PodCIDRs[0], n.PodCIDRs
		}
		if describe := c.network().describeNode; describe != nil {
			more, providerID := describe(c, &n)
			maps.Copy(labels, more)
			spec["providerID"] = providerID
		}
		maps.Copy(labels, n.Labels)
		doc, err := json.Marshal(map[string]any{
			"apiVersion": "v1", "kind": "Node", "metadata": map[string]any{"name": n.objectName(), "labels": labels}, "spec": spec,
			"status": initialNodeStatus,
		})
		if err != nil {
			return "", err
		}
		all.WriteString("\n---\n" + string(doc))
	}
	return all.String(), nil
}

// startKubelet starts a node's kubelet.
func (kr *kubeletRunner) startKubelet(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	if start := c.network().startNode; start != nil {
		if err := start(ctx, kr.networks, s, c, n); err != nil {
			return err
		}
	}
	cgroup := s.cgroup(cgroupKubelet(c.Name, n.Name))
	if err := host.MakeCgroup(cgroup); err != nil {
		return err
	}
	cert := kr.kube().kubeletCert(c.Name, n.Name)
	socket := kr.socket(c.Name, n.Name)
	if s.Bare {
		// Not the link to it: the CNI plugin also reads files beside the socket.
		socket = filepath.Join(kr.kube().host(c.Name, n.Name, "run"), filepath.Base(socket))
		// A CSI driver in a pod mounts volumes here.
		if err := mountShared(filepath.Join(kr.kubeletDir(c.Name, n.Name), "pods")); err != nil {
			return err
		}
	}
	p, err := spawn(spec{
		argv: append([]string{filepath.Join(kr.binDir(), "kubelet"),
			"--kubeconfig=" + kr.kube().kubeletKubeconfig(c.Name, n.Name), "--node-name=" + n.objectName(),
			"--node-ip=" + joined(n.addresses()), "--pod-cidr=" + joined(n.PodCIDRs),
			"--root-dir=" + kr.kubeletDir(c.Name, n.Name), "--cgroup=" + s.cgroup(c.Name, n.Name, "pods"),
			"--cni-conf-dir=" + kr.kube().cni(c.Name, n.Name, "conf"),
			"--cni-bin-dir=" + kr.kube().cni(c.Name, n.Name, "bin"),
			"--cluster-dns=" + c.dnsAddress().String(), "--cluster-domain=" + clusterDomain,
			"--images=" + kr.kube().imagesFile(),
			"--server-cert=" + cert + ".crt", "--server-key=" + cert + ".key", "--netns-prefix=" + kr.id + "-" + c.Name,
			"--client-ca=" + kr.kube().kubernetesPKI(c.Name, kubernetesCA) + ".crt"},
			kr.hostPaths(s, c.Name, n.Name)...),
		env: host.Sharing(kr.environ(socket)), netns: kr.nodeNS(c.Name, n.Name), cgroup: cgroup,
		log: kr.kube().kubeletLog(c.Name, n.Name), binDir: kr.binDir(),
	})
	if err != nil {
		return err
	}
	return kr.store.update(ctx, func(s *State) error {
		n, err := s.node(c.Name, n.Name)
		if err == nil {
			n.Kubelet = p
		}
		return err
	})
}

// waitKubernetes waits until every node of a cluster is ready and its DNS responds.
func (kr *kubeletRunner) waitKubernetes(ctx context.Context, _ *State, c *ClusterState) error {
	client, err := kr.controlPlanes.kubernetesHTTP(c)
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()
	s, err := kr.readState()
	if err != nil {
		return err
	}
	now, err := s.node(c.Name, c.Nodes[0].Name)
	if err != nil {
		return err
	}
	return waitHealthy(ctx, "kubelet of "+c.Name+
		"/"+now.Name, kr.kube().kubeletLog(c.Name, now.Name), now.Kubelet, func(ctx context.Context) error {
		return readiness(ctx, client, c)
	})
}

func readiness(ctx context.Context, client *http.Client, c *ClusterState) error {
	problems, err := notReady(ctx, client, c)
	if err != nil {
		return err
	}
	var errs []error
	for _, p := range problems {
		errs = append(errs, errors.New(p))
	}
	return errors.Join(errs...)
}
