package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"sigs.k8s.io/yaml"

	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// matrixPlatform hides whether a mode's clusters run Kubernetes. Checks use it
// through matrixBed.
type matrixPlatform interface {
	// start sets the pods' IPs and network namespaces.
	start(ctx context.Context, pods []*matrixPod) error
	exec(ctx context.Context, p *matrixPod, argv []string) (string, error)
	cli(ctx context.Context, cluster string, args []string) (string, error)
	apply(ctx context.Context, cluster string, manifests []string) error
	// policies takes the verb apply or delete.
	policies(ctx context.Context, cluster, verb string, manifests []string) error
	clusterIP(ctx context.Context, cluster, service string) (netip.Addr, error)
}

// plainPlatform has agents without Kubernetes.
type plainPlatform struct {
	bed  *testbed.Bed
	ipv6 bool
	// clusterIPs holds the applied Services, by CLUSTER/NAME.
	clusterIPs map[string]string
}

func upWithoutKubernetes(t *testing.T, o testbed.Options) (*testbed.Bed, matrixPlatform) {
	bed := mustUp(t, o)
	return bed, plainPlatform{bed, o.Underlay == testbed.UnderlayIPv6, map[string]string{}}
}

func (p plainPlatform) start(ctx context.Context, pods []*matrixPod) error {
	for _, pod := range pods {
		status, err := p.bed.RunPod(ctx, testbed.PodSpec{
			Cluster: pod.cluster, Node: pod.node, Name: pod.name, Command: pod.command, Env: pod.env,
			Labels: map[string]string{"app": pod.app, "pod": pod.name}, ReadyPort: backendPort,
		})
		if err != nil {
			return err
		}
		pod.ip, pod.netns = status.Address, p.bed.Internals().PodNS(pod.cluster, pod.name)
		if p.ipv6 {
			pod.ip = status.Address6
		}
	}
	return nil
}

func (p plainPlatform) run(ctx context.Context, at testbed.Target, stdin string, argv ...string) (string, error) {
	var out bytes.Buffer
	code, err := p.bed.Exec(ctx, at, argv, testbed.Stdio{In: strings.NewReader(stdin), Out: &out, Err: &out})
	if err == nil && code != 0 {
		err = fmt.Errorf("%s: %s: exit code %d: %s", at, strings.Join(argv, " "), code, &out)
	}
	return out.String(), err
}

func (p plainPlatform) exec(ctx context.Context, pod *matrixPod, argv []string) (string, error) {
	return p.run(ctx, testbed.Target{Cluster: pod.cluster, Pod: pod.name}, "", argv...)
}

func (p plainPlatform) cli(ctx context.Context, cluster string, args []string) (string, error) {
	return p.run(ctx, testbed.Target{Cluster: cluster, Node: "node1"}, "", append([]string{"clustermesh"}, args...)...)
}

func (p plainPlatform) apply(ctx context.Context, cluster string, manifests []string) error {
	client := p.bed.Client(cluster, "node1")
	defer client.Close()
	for _, manifest := range manifests {
		var object struct{ Kind string }
		if err := yaml.Unmarshal([]byte(manifest), &object); err != nil {
			return err
		}
		if object.Kind != "Service" {
			if _, err := client.ApplyGatewayObjects(ctx, []byte(manifest), "default"); err != nil {
				return err
			}
			continue
		}
		results, err := client.ApplyServices(ctx, []byte(manifest))
		if err != nil {
			return err
		}
		p.clusterIPs[cluster+"/"+results[0].Service.Name] = results[0].ClusterIPs[0]
	}
	return nil
}

func (p plainPlatform) policies(ctx context.Context, cluster, verb string, manifests []string) error {
	node := testbed.Target{Cluster: cluster, Node: "node1"}
	_, err := p.run(ctx, node, joinManifests(manifests), "clustermesh", "policy", verb, "-f", "-")
	return err
}

func (p plainPlatform) clusterIP(_ context.Context, cluster, service string) (netip.Addr, error) {
	return netip.ParseAddr(p.clusterIPs[cluster+"/"+service])
}

// kubePlatform has Kubernetes clusters in which Causeway was installed with the
// CLI. Its commands end with the mode's test.
type kubePlatform struct{ *kube }

func (p kubePlatform) kubernetes() kubePlatform { return p }

// kubernetes returns the platform of a mode that runs Kubernetes.
func (m *matrixBed) kubernetes() kubePlatform {
	return m.platform.(interface{ kubernetes() kubePlatform }).kubernetes()
}

// matrixInstall returns the command that installs a test-bed's features.
func matrixInstall(o testbed.Options) []string {
	install := strings.Fields("install --etcd-members 1 --gateway --gateway-addresses nodes --tls-inspection")
	if o.Network.Chained() {
		install = append(install, "--mode", "chained")
	}
	if o.Encryption != "" {
		install = append(install, "--encryption", string(o.Encryption))
	}
	if o.Routing != "" {
		install = append(install, "--routing", string(o.Routing))
	}
	if o.ExternalCIDR.IsValid() {
		install = append(install, "--external-backend-cidrs", o.ExternalCIDR.String())
	}
	if o.WorkloadIdentity {
		install = append(install, "--workload-identity")
	}
	for _, zone := range o.GlobalDNS.Zones {
		// The resolver keeps the delegation check away from the host's.
		install = append(install, "--global-dns-zone", zone, "--global-dns-mode", "nodes",
			"--global-dns-skip-check", "--global-dns-resolver", "127.0.0.1")
	}
	return install
}

func upWithKubernetes(t *testing.T, o testbed.Options) (*testbed.Bed, matrixPlatform) {
	install := matrixInstall(o)
	o.Encryption = ""
	o.Routing = ""
	o.GlobalDNS.Zones = nil
	o.Bare = true
	o.WorkloadIdentity = false
	o.NodeGrace = time.Hour
	p := kubePlatform{ownKubernetes(t, o)}
	in := func(cluster string) func() error {
		args := slices.Concat(install, p.vpcPodCIDRFlags(cluster, o.Network))
		return func() error {
			_, err := p.cli(t.Context(), cluster, args)
			return err
		}
	}
	if err := allAtOnce(in("east"), in("west")); err != nil {
		t.Fatal(err)
	}
	p.must("connect", "--context", "east", "--to", "west")
	return p.bed, p
}

func (p kubePlatform) start(ctx context.Context, pods []*matrixPod) error {
	return p.startImage(ctx, pods, "debian", p.namespaceOf)
}

func (p kubePlatform) startImage(
	ctx context.Context, pods []*matrixPod, image string, namespaceOf func(*matrixPod) (string, error),
) error {
	for _, pod := range pods {
		var env []map[string]string
		for _, variable := range pod.env {
			name, value, _ := strings.Cut(variable, "=")
			env = append(env, map[string]string{"name": name, "value": value})
		}
		command, _ := json.Marshal(pod.command)
		variables, _ := json.Marshal(env)
		volumes := "[]"
		mounts := "[]"
		if pod.svidVolume {
			volumes = svidVolumes
			mounts = svidMounts
		}
		manifest := fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {pod: %[1]s, app: %s}},
  spec: {nodeName: %s, volumes: %s, containers: [{name: app, image: %q, command: %s, env: %s, volumeMounts: %s,
    readinessProbe: {tcpSocket: {port: %d}, periodSeconds: 2, timeoutSeconds: 10}}]}}`,
			pod.name, pod.app, pod.node, volumes, image, command, variables, mounts, backendPort)
		if err := p.apply(ctx, pod.cluster, []string{manifest}); err != nil {
			return err
		}
	}
	for _, pod := range pods {
		ip, err := p.try("", "--context", pod.cluster, "wait", "--for=condition=Ready", "pod/"+pod.name, inTime,
			"-o", "jsonpath={.status.podIP}")
		if err != nil {
			return err
		}
		if pod.ip, err = netip.ParseAddr(ip); err != nil {
			return err
		}
		if pod.netns, err = namespaceOf(pod); err != nil {
			return err
		}
	}
	return nil
}

// namespaceOf finds the network namespace that has a pod's IP. Its name has the
// cluster's, which matters if pod CIDRs overlap.
func (p kubePlatform) namespaceOf(pod *matrixPod) (string, error) {
	names, err := p.bed.Internals().ListNS()
	for _, name := range names {
		if strings.Contains(name, pod.cluster) && namespaceHas(name, pod.ip) {
			return name, nil
		}
	}
	return "", errors.Join(err, fmt.Errorf("none of the network namespaces %q has %s of %s", names, pod.ip, pod.name))
}

func namespaceHas(netns string, ip netip.Addr) bool {
	var addresses []netlink.Addr
	// A namespace may be deleted meanwhile.
	_ = host.WithHandle(netns, func(h *netlink.Handle) (err error) {
		addresses, err = h.AddrList(nil, netlink.FAMILY_ALL)
		return err
	})
	return slices.ContainsFunc(addresses, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) })
}

func (p kubePlatform) exec(_ context.Context, pod *matrixPod, argv []string) (string, error) {
	return p.try("", append([]string{"--context", pod.cluster, "exec", pod.name, "--"}, argv...)...)
}

func (p kubePlatform) cli(_ context.Context, cluster string, args []string) (string, error) {
	return p.clustermesh(append(slices.Clone(args), "--context", cluster)...)
}

func (p kubePlatform) apply(ctx context.Context, cluster string, manifests []string) error {
	return p.policies(ctx, cluster, "apply", manifests)
}

func (p kubePlatform) policies(_ context.Context, cluster, verb string, manifests []string) error {
	_, err := p.try(joinManifests(manifests), "--context", cluster, verb, "-f", "-")
	return err
}

func (p kubePlatform) clusterIP(_ context.Context, cluster, service string) (netip.Addr, error) {
	ip, err := p.try("", "--context", cluster, "get", "service", service, "-o", "jsonpath={.spec.clusterIP}")
	if err != nil {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(ip)
}
