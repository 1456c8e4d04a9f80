package testbed

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"causeway/identity/pki"
	"causeway/internal/cilium"

	"sigs.k8s.io/yaml"
)

const (
	// ciliumMeshFile, in a cluster's kubernetes directory, has the objects that
	// "cilium clustermesh disable" would delete.
	ciliumMeshFile     = "cilium-mesh.yaml"
	ciliumMeshNodePort = "32379"
	ciliumMeshService  = cilium.MeshService + ".kube-system.svc"
	// ciliumMeshDomain has only host aliases. It is never looked up in DNS.
	ciliumMeshDomain = ".mesh.cilium.io"
)

//go:embed network_ciliummesh.yaml
var ciliumMeshManifest string

func (o *Options) validateCiliumMesh() error {
	if !o.CiliumMesh {
		return nil
	}
	for _, cluster := range o.Clusters {
		if n := o.NetworkFor(cluster); n != NetworkCilium && n != NetworkCiliumKPR {
			return fmt.Errorf("--cilium-mesh needs Cilium in cluster %s: add --network cilium or cilium-kpr", cluster)
		}
	}
	switch {
	case len(o.Clusters) < 2:
		return errors.New("--cilium-mesh needs at least two clusters")
	case o.SameRanges:
		return errors.New("--cilium-mesh needs distinct pod CIDRs: remove --same-ranges")
	case o.NAT != "" || len(o.NATOf) > 0:
		return errors.New("--cilium-mesh needs direct routes between all nodes: remove --nat")
	}
	return nil
}

// enableCiliumMesh creates the objects of ClusterMesh in all clusters. It runs
// before the kubelets, which can take a minute to update a mounted Secret.
func enableCiliumMesh(ctx context.Context, cr *controlPlaneRunner, s *State) error {
	ca, err := pki.NewAuthority("cilium", time.Now())
	if err != nil {
		return err
	}
	return eachCluster(ctx, s, func(ctx context.Context, s *State, c *ClusterState) error {
		manifest, err := ciliumMeshObjects(s, c, ca, cr.binDir())
		if err != nil {
			return err
		}
		file := cr.kube().kubernetes(c.Name, ciliumMeshFile)
		if err := writeFile(file, []byte(manifest), 0o600); err != nil {
			return err
		}
		if err := cr.executor.runTool(ctx, c.Name, "", "kubectl", "apply", "-f", file); err != nil {
			return fmt.Errorf("enabling Cilium's ClusterMesh in cluster %s: %w", c.Name, err)
		}
		return nil
	})
}

// ciliumMeshObjects returns a cluster's ClusterMesh API server and Secrets.
func ciliumMeshObjects(s *State, c *ClusterState, ca *pki.Authority, bin string) (string, error) {
	secrets, err := ciliumMeshCertificates(c.Name, ca)
	if err != nil {
		return "", err
	}
	// Agents read every peer from the local etcd, into which KVStoreMesh copies it.
	cached := map[string]string{}
	remote := map[string]string{}
	var aliases []string
	for _, peer := range s.Clusters {
		if peer.Name == c.Name {
			continue
		}
		host := peer.Name + ciliumMeshDomain
		ip := peer.Nodes[0].Address
		cached[peer.Name] = ciliumEtcdConfig(ciliumMeshService+":2379", "local")
		remote[peer.Name] = ciliumEtcdConfig(host+":"+ciliumMeshNodePort, "common") +
			fmt.Sprintf("cilium-host-aliases:\n- {hostname: %s, ips: [%s]}\n", host, ip)
		aliases = append(aliases, fmt.Sprintf("{ip: %s, hostnames: [%s]}", ip, host))
	}
	secrets["cilium-clustermesh"], secrets["cilium-kvstoremesh"] = cached, remote

	manifest := strings.NewReplacer("{{.Bin}}", bin, "{{.NodePort}}", ciliumMeshNodePort,
		"{{.HostAliases}}", "["+strings.Join(aliases, ", ")+"]").Replace(ciliumMeshManifest)
	for name, data := range secrets {
		secret, err := yaml.Marshal(map[string]any{
			"apiVersion": "v1", "kind": "Secret", "stringData": data,
			"metadata": map[string]string{"name": name, "namespace": "kube-system"},
		})
		if err != nil {
			return "", err
		}
		manifest += "---\n" + string(secret)
	}
	return manifest, nil
}

// ciliumMeshCertificates returns Secrets' data by name. The common names are the
// etcd users that Cilium creates.
func ciliumMeshCertificates(cluster string, ca *pki.Authority) (map[string]map[string]string, error) {
	secrets := map[string]map[string]string{}
	hosts := []string{ciliumMeshService, cluster + ciliumMeshDomain, loopback.String()}
	for role, request := range map[string]pki.Request{
		"server": {User: cilium.MeshService, Server: true, Hosts: hosts},
		"admin":  {User: "admin-" + cluster},
		"local":  {User: "local-" + cluster},
		"remote": {User: "remote"},
	} {
		pair, err := ca.Issue(request, time.Now())
		if err != nil {
			return nil, err
		}
		secrets[cilium.MeshService+"-"+role+"-cert"] = map[string]string{
			"ca.crt": string(ca.CertPEM()), "tls.crt": string(pair.Cert), "tls.key": string(pair.Key),
		}
	}
	return secrets, nil
}

func ciliumEtcdConfig(endpoint, client string) string {
	return fmt.Sprintf("endpoints:\n- https://%s\ntrusted-ca-file: %[2]s-ca.crt\ncert-file: %[2]s.crt\nkey-file: %[2]s.key\n",
		endpoint, "/var/lib/cilium/clustermesh/"+client+"-etcd-client")
}

// waitCiliumMesh waits until a node's Cilium has synchronized all other clusters.
func waitCiliumMesh(ctx context.Context, kr *kubeletRunner, s *State, c *ClusterState, n *NodeState) error {
	kubelet, err := kr.kubeletOf(c.Name, n.Name)
	if err != nil {
		return err
	}
	what := "Cilium ClusterMesh on " + c.Name + "/" + n.Name
	return waitHealthy(ctx, what, kr.kube().kubeletLog(c.Name, n.Name), kubelet, func(ctx context.Context) error {
		peers, err := ciliumPeers(ctx, kr.kube().host(c.Name, n.Name, "cilium"))
		if err != nil {
			return err
		}
		if want := len(s.Clusters) - 1; len(peers) != want {
			return fmt.Errorf("it has %d of %d peers", len(peers), want)
		}
		for _, peer := range peers {
			if !peer.Ready {
				return fmt.Errorf("peer %s: %s", peer.Name, peer.Status)
			}
		}
		return nil
	})
}

type ciliumPeer struct {
	Name, Status string
	Ready        bool
}

// ciliumPeers asks the agent with this run directory for its remote clusters.
func ciliumPeers(ctx context.Context, runDir string) ([]ciliumPeer, error) {
	dir, err := os.Open(runDir) // The full path may be too long for a socket address.
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	socket := fmt.Sprintf("/proc/self/fd/%d/cilium.sock", dir.Fd())
	client := http.Client{Timeout: statusTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://cilium/v1/healthz", nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var status struct {
		Mesh struct{ Clusters []ciliumPeer } `json:"cluster-mesh"`
	}
	err = json.NewDecoder(resp.Body).Decode(&status)
	return status.Mesh.Clusters, err
}
