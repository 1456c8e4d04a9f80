package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/kubeadm/kubeadmtest"
)

const matrixImage = "images.test/matrix:1"

// hostPortPods take ports 80 and 443 of every node, as an ingress controller does.
const hostPortPods = `{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: ingress, namespace: kube-public},
  spec: {selector: {matchLabels: {app: ingress}}, template: {metadata: {labels: {app: ingress}},
    spec: {containers: [{name: app, image: "` + matrixImage + `", command: [clustermesh, testbed, serve, --name, ingress],
      ports: [{containerPort: 8080, hostPort: 80}, {containerPort: 8080, hostPort: 443}]}]}}}}`

// kubeadmPlatform has real nodes. It implements matrixMachines too.
type kubeadmPlatform struct {
	kubePlatform
	nodes *kubeadm.Bed
}

func upWithKubeadm(t *testing.T, mode matrixMode, o testbed.Options) kubeadmPlatform {
	testenv.RealNodes(t)
	reserveKubernetes(t, len(o.Clusters), o.Nodes)
	binary := kubeadmtest.Binary(t)

	var clusters []kubeadm.Cluster
	for _, name := range o.Clusters {
		clusters = append(clusters, kubeadm.Cluster{Name: name, Nodes: o.Nodes, Network: mode.kubeadm})
	}
	b := kubeadmtest.Start(t, kubeadm.Options{Clusters: clusters})
	if mode.flannel {
		kubeadmtest.InstallFlannel(t, b, o.Clusters...)
	}

	p := kubeadmPlatform{kubePlatform{&kube{T: t, workstation: b.Workstation}}, b}
	o.ExternalCIDR = netip.PrefixFrom(p.neighbor().spareIP, 32)
	if err := p.install(t.Context(), binary, o); err != nil {
		t.Fatal(err)
	}
	return p
}

// install creates the host port pods, and then installs and connects Causeway.
func (p kubeadmPlatform) install(ctx context.Context, binary string, o testbed.Options) error {
	err := p.nodes.LoadImage(ctx, kubeadm.Image{Name: matrixImage, Files: map[string]string{
		"usr/local/bin/clustermesh": kubeadmtest.WorkloadBinary(p.T),
		"usr/local/bin/spiffeapp":   buildSPIFFEApp(p.T, p.TempDir()),
	}})
	if err != nil {
		return err
	}
	image, err := p.nodes.Push(ctx, binary)
	if err != nil {
		return err
	}

	in := func(cluster string) func() error {
		return func() error {
			if err := p.nodes.Apply(ctx, cluster, hostPortPods); err != nil {
				return err
			}
			_, err := p.cli(ctx, cluster, append(matrixInstall(o), "--image", image))
			return err
		}
	}
	if err := allAtOnce(in("east"), in("west")); err != nil {
		return err
	}
	_, err = p.cli(ctx, "east", []string{"connect", "--to", "west"})
	return err
}

// awaitHostPorts checks that the host port pods, if the mode has them, get their traffic.
func (m *matrixBed) awaitHostPorts() {
	if m.mode.kubeadm == "" {
		return
	}
	for _, ip := range m.machines().nodeIPs(m.T, "east") {
		for _, port := range []uint16{80, 443} {
			at := netip.AddrPortFrom(ip, port)
			m.await("the host port "+at.String(), func() error { return m.reaches(nil, at, &matrixPod{name: "ingress"}) })
		}
	}
}

func (p kubeadmPlatform) start(ctx context.Context, pods []*matrixPod) error {
	return p.startImage(ctx, pods, matrixImage, p.namespaceOf)
}

// namespaceOf returns a relative path, because a real node has its own /run/netns.
func (p kubeadmPlatform) namespaceOf(pod *matrixPod) (string, error) {
	dir := p.nodes.Node(pod.node).Path(host.NetnsDir)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}

	for _, entry := range entries {
		name, err := filepath.Rel(host.NetnsDir, filepath.Join(dir, entry.Name()))
		if err != nil || namespaceHas(name, pod.ip) {
			return name, err
		}
	}
	return "", fmt.Errorf("no network namespace on %s has %s of %s", pod.node, pod.ip, pod.name)
}

func (p kubeadmPlatform) cli(ctx context.Context, cluster string, args []string) (string, error) {
	argv := slices.Concat([]string{"clustermesh"}, args, []string{"--context", cluster})
	out, err := p.nodes.Workstation(ctx, argv...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w:\n%s", strings.Join(argv, " "), err, out)
	}
	return string(out), err
}

func (kubeadmPlatform) clusters(*testing.T) []string { return []string{"east", "west"} }

func (kubeadmPlatform) nodeName(cluster, node string) string {
	return strings.Replace(node, "node", cluster+"-", 1)
}

func (p kubeadmPlatform) nodeIPs(_ *testing.T, cluster string) map[string]netip.Addr {
	ips := map[string]netip.Addr{}
	for _, n := range p.nodes.Nodes(cluster) {
		ips[n.Name] = n.Address()
	}
	return ips
}

func (p kubeadmPlatform) sockets(t *testing.T, _, node string) *nodeSockets {
	return startSocketServer(t, func(argv []string, stdin *os.File) error {
		cmd := p.nodes.Node(node).CgroupCommand(t.Context(), argv...)
		cmd.Stdin = stdin
		_, err := kubeadm.Output(cmd)
		return err
	})
}

func (p kubeadmPlatform) neighbor() neighborHost {
	return neighborHost{netns: p.nodes.OutsideNamespace(), device: "br0", spareIP: addr("172.18.0.200")}
}

func (kubeadmPlatform) spiffeApp(*testing.T) string { return "spiffeapp" }

func (p kubeadmPlatform) powerOff(ctx context.Context, cluster string) (err error) {
	for _, n := range p.nodes.Nodes(cluster) {
		err = errors.Join(err, n.Stop(ctx))
	}
	return err
}
