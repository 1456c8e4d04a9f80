package testbed

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"

	"causeway/internal/shell"
	"causeway/k8s/install"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

const (
	// NetworkCilium runs a real Cilium with its default settings: its own IPAM in
	// 10.0.0.0/8, VXLAN, iptables masquerading and kube-proxy.
	NetworkCilium Network = "cilium"
	// NetworkCiliumKPR runs Cilium with kube-proxy replacement, BPF masquerading
	// and host routing, and the Nodes' pod CIDRs.
	NetworkCiliumKPR Network = "cilium-kpr"
)

const (
	ciliumModule = "testbed/thirdparty/cilium"
	// ciliumRunDir is shared by Cilium's agent and CNI plugin.
	ciliumRunDir = "/var/run/cilium"
	// ciliumClang compiles Cilium's BPF programs at run time. It needs 18 or later.
	ciliumClang = "clang-19"
)

//go:embed network_cilium.yaml
var ciliumManifest string

func ciliumNetwork(replaceKubeProxy bool) podNetwork {
	network := podNetwork{
		needs:          map[string]string{ciliumClang: ciliumClang, "iptables": "iptables", "nft": "nftables", "unshare": "util-linux"},
		ipv4Only:       true,
		ownsCiliumCRDs: true,
		needsBPFFS:     true,
		noKubeProxy:    replaceKubeProxy,
		noNodeCIDR:     !replaceKubeProxy,
		check: func(o *Options, cluster string) error {
			if !o.Bare {
				return fmt.Errorf("network %s needs a bare test-bed: add --bare, and then run clustermesh install --mode chained", o.NetworkFor(cluster))
			}
			// With iptables masquerading, native routing keeps the nodes' IPs in a set.
			if _, err := exec.LookPath("ipset"); err != nil && o.CiliumNative && !replaceKubeProxy {
				return fmt.Errorf("network %s needs ipset for --cilium-native: apt-get install ipset", NetworkCilium)
			}
			return nil
		},
		build:       buildCilium,
		prepareNode: (*podNetworking).prepareCiliumNode,
		route:       routeToCiliumPeers,
		manifests: func(pn *podNetworking, _ *State, c *ClusterState) ([]string, error) {
			manifest, err := pn.ciliumManifest(c, replaceKubeProxy)
			return []string{manifest}, err
		},
	}
	if !replaceKubeProxy {
		network.podCIDRs = func(c *ClusterState) []netip.Prefix { return []netip.Prefix{ciliumPool(c)} }
	}
	return network
}

// ciliumPool returns the CIDR for cluster-pool IPAM. In a ClusterMesh, each
// cluster needs its own.
func ciliumPool(c *ClusterState) netip.Prefix {
	if c.CiliumMesh {
		return plan.ClusterPodCIDRs(c.ID)[0]
	}
	return netip.MustParsePrefix("10.0.0.0/8")
}

func buildCilium(ctx context.Context, tell func(string, ...any)) (string, error) {
	const noCloudProviders = "-tags=ipam_provider_operator"
	// This replaces the development flags, so that benchmarks compare code that was optimized alike.
	const optimized = "-gcflags=all=-dwarf=false"
	return buildTools(ctx, ciliumModule, tell, noCloudProviders, optimized, "tool")
}

// ciliumSource returns the directory of Cilium's module, which has its BPF source.
func ciliumSource() (string, error) {
	k, err := newKubernetesBuild(nil)
	if err != nil {
		return "", err
	}
	k.source = filepath.Join(k.source, "..", "..", "..", ciliumModule)
	const module = "github.com/cilium/cilium"
	if _, err := k.goOutput(context.Background(), "mod", "download", module); err != nil {
		return "", err
	}
	return k.goOutput(context.Background(), "list", "-m", "-f", "{{.Dir}}", module)
}

func (pn *podNetworking) ciliumManifest(c *ClusterState, replaceKubeProxy bool) (string, error) {
	source, err := ciliumSource()
	if err != nil {
		return "", err
	}
	clang, err := exec.LookPath(ciliumClang)
	if err != nil {
		return "", err
	}
	ipam := "cluster-pool"
	if replaceKubeProxy {
		ipam = "kubernetes"
	}
	name := "default"
	id := 0
	if c.CiliumMesh {
		name = c.Name
		id = int(c.ID)
	}
	settings := c.CiliumConfig
	if c.CiliumNative {
		settings = slices.Concat(ciliumNativeRouting, settings)
	}
	return strings.NewReplacer(
		"{{.Name}}", name, "{{.ID}}", strconv.Itoa(id), "{{.Pool}}", ciliumPool(c).String(),
		"{{.Bin}}", pn.binDir(), "{{.Source}}", source, "{{.Clang}}", clang, "{{.IPAM}}", ipam, "{{.Replace}}",
		strconv.FormatBool(replaceKubeProxy),
		"{{.APIServer}}", c.KVStore.Address.String(), "{{.APIServerPort}}", fmt.Sprint(apiServerPort),
	).Replace(withCiliumConfig(ciliumManifest, settings)), nil
}

// ciliumNativeRouting are the settings of [Options.CiliumNative]. All nodes share a
// link, and the CIDR contains the pods of every cluster.
var ciliumNativeRouting = []string{"routing-mode=native", "auto-direct-node-routes=true", "ipv4-native-routing-cidr=10.0.0.0/8"}

// routeToCiliumPeers adds the routes that an administrator or a BGP daemon provides
// for a ClusterMesh with native routing. Unlike Cilium's own, they outlast the mesh.
func routeToCiliumPeers(_ context.Context, pn *podNetworking, s *State, c *ClusterState) error {
	if !c.CiliumNative || !c.CiliumMesh {
		return nil
	}

	var routes []netlink.Route
	for _, peer := range s.Clusters {
		if peer.Name != c.Name && len(peer.Nodes) > 0 {
			routes = append(routes, netlink.Route{Dst: ipNet(ciliumPool(&peer)), Gw: peer.Nodes[0].Address.AsSlice()})
		}
	}

	for _, n := range c.Nodes {
		err := host.WithHandle(pn.nodeNS(c.Name, n.Name), func(h *netlink.Handle) (err error) {
			for _, route := range routes {
				err = errors.Join(err, h.RouteReplace(&route))
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("routing from %s to the other clusters' pods: %w", n.Name, err)
		}
	}
	return nil
}

// withCiliumConfig sets keys in the manifest's only ConfigMap.
func withCiliumConfig(manifest string, settings []string) string {
	const start, end = "\ndata:", "\n---\n"
	before, rest, _ := strings.Cut(manifest, start)
	data, after, _ := strings.Cut(rest, end)
	lines := strings.Split(data, "\n")
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		prefix := "  " + key + ": "
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, prefix) })
		lines = append(lines, prefix+strconv.Quote(value))
	}
	return before + start + strings.Join(lines, "\n") + end + after
}

func (o *Options) validateCiliumConfig() error {
	for _, setting := range o.CiliumConfig {
		if !regexp.MustCompile(`^\w[\w.-]*=`).MatchString(setting) {
			return fmt.Errorf("--cilium-config %q is not KEY=VALUE", setting)
		}
	}
	hasCilium := func(c string) bool { return o.NetworkFor(c) == NetworkCilium || o.NetworkFor(c) == NetworkCiliumKPR }
	if (len(o.CiliumConfig) > 0 || o.CiliumNative) && !slices.ContainsFunc(o.Clusters, hasCilium) {
		return errors.New("--cilium-config and --cilium-native need Cilium: add --network cilium or cilium-kpr")
	}
	return nil
}

// initialCRDs returns the CRDs that a new cluster has.
func (c *ClusterState) initialCRDs() string {
	const separator = "\n---\n"
	all := strings.Split(string(install.CRDs()), separator)
	return strings.Join(slices.DeleteFunc(all, func(crd string) bool {
		return c.network().ownsCiliumCRDs && strings.Contains(crd, "group: cilium.io")
	}), separator)
}

// ciliumPlugin runs the CNI plugin with the node's run directory, whose path is
// compiled in. The mounts are private, and hide /var so that the host needs no
// mount point.
const ciliumPlugin = `#!/bin/sh
cd %s || exit
exec unshare --mount sh -ec '
	mount --no-mtab -t tmpfs cilium /var
	mkdir -p ` + ciliumRunDir + `
	mount --no-mtab --no-canonicalize --bind . ` + ciliumRunDir + `
	exec /proc/self/fd/3' 3<%s
`

func (pn *podNetworking) prepareCiliumNode(c *ClusterState, n *NodeState) (conflist, error) {
	run := pn.kube().host(c.Name, n.Name, "cilium")
	if err := os.MkdirAll(run, 0o700); err != nil {
		return conflist{}, err
	}
	script := fmt.Sprintf(ciliumPlugin, shell.Quote(run), shell.Quote(filepath.Join(pn.binDir(), "cilium-cni")))
	return conflist{}, writeFile(pn.kube().cni(c.Name, n.Name, "bin", "cilium-cni"), []byte(script), 0o700)
}
