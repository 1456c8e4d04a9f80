package testbed

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"time"

	"causeway/identity/pki"
	"causeway/testbed/internal/plan"

	"sigs.k8s.io/yaml"
)

// Certificates in a cluster's kubernetes/pki directory. They have their own CA, so
// credentials for the API server and for Causeway's etcd are not interchangeable.
const (
	kubernetesCA       = "ca"
	apiServerCert      = "apiserver"
	kubeletClientCert  = "apiserver-kubelet-client" // the API server's client certificate for kubelets
	managersCert       = "managers"                 // served by the controller manager and the scheduler
	serviceAccountCert = "service-accounts"         // signs the tokens of service accounts
	// The API server's front-proxy certificate. Extension API servers trust the user
	// names that it forwards, so it has a dedicated CA.
	frontProxyCA, frontProxyCert = "front-proxy-ca", "front-proxy-client"
)

// Kubernetes users that have a kubeconfig. The groups are built in.
var (
	userAdmin             = pki.Request{User: "kubernetes-admin", Groups: []string{"system:masters"}}
	userControllerManager = pki.Request{User: "system:kube-controller-manager", Groups: []string{"system:kube-controller-manager"}}
	userScheduler         = pki.Request{User: "system:kube-scheduler", Groups: []string{"system:kube-scheduler"}}
	// userAgent has only the RBAC rules in kubernetes.yaml.
	userAgent = pki.Request{User: "causeway-agent", Groups: []string{"causeway:agents"}}
)

// userNode is a kubelet, which may change only its own Node and pods.
func userNode(node string) pki.Request {
	return pki.Request{User: "system:node:" + node, Groups: []string{"system:nodes"}}
}

func (l kubeLayout) kubernetesPKI(cluster, name string) string {
	return l.kubernetes(cluster, "pki", name)
}

// A cluster's kubeconfigs. Those of agents and kubelets are in the nodes' directories.
func (l kubeLayout) adminKubeconfig(cluster string) string {
	return l.kubernetes(cluster, "admin.kubeconfig")
}
func (l kubeLayout) managerKubeconfig(cluster string) string {
	return l.kubernetes(cluster, "controller-manager.kubeconfig")
}
func (l kubeLayout) schedulerKubeconfig(cluster string) string {
	return l.kubernetes(cluster, "scheduler.kubeconfig")
}
func (l kubeLayout) agentKubeconfig(cluster, node string) string {
	return l.path(cluster, node, "kubernetes", "agent.kubeconfig")
}
func (l kubeLayout) kubeletKubeconfig(cluster, node string) string {
	return l.path(cluster, node, "kubernetes", "kubelet.kubeconfig")
}
func (l kubeLayout) kubeletCert(cluster, node string) string {
	return l.path(cluster, node, "kubernetes", "kubelet")
}

// kubeIssuer writes the certificates and kubeconfigs of Kubernetes clusters.
type kubeIssuer struct{ kubeLayout }

// certifyKubernetes creates all certificates and kubeconfigs of the bed's clusters.
func (ki kubeIssuer) certifyKubernetes(s *State) error {
	now := time.Now()
	inside := newKubeconfig()
	outside := newKubeconfig()
	authorities := map[string]*pki.Authority{}
	for _, c := range s.Clusters {
		authority, err := pki.NewAuthority(c.Name, now)
		if err != nil {
			return err
		}
		authorities[c.Name] = authority
		if err := ki.certifyControlPlane(&c, authority, now); err != nil {
			return err
		}
		admin, err := authority.Issue(userAdmin, now)
		if err != nil {
			return err
		}
		inside.add(c.Name, apiServerURL(c.KVStore.Address, apiServerPort), authority, admin)
		outside.add(c.Name, apiServerURL(loopback, c.Kubernetes.Port), authority, admin)
	}
	for _, c := range s.Clusters {
		inside.CurrentContext = c.Name
		if err := inside.write(ki.adminKubeconfig(c.Name)); err != nil {
			return err
		}
		for _, n := range c.Nodes {
			if err := ki.certifyNode(&c, &n, authorities[c.Name], now); err != nil {
				return err
			}
		}
	}
	outside.CurrentContext = s.Clusters[0].Name
	return outside.write(ki.kubeconfig())
}

// certifyControlPlane issues the control plane's credentials.
func (ki kubeIssuer) certifyControlPlane(c *ClusterState, authority *pki.Authority, now time.Time) error {
	if err := os.MkdirAll(ki.kubernetes(c.Name, "pki"), 0o700); err != nil {
		return err
	}
	// The controller manager signs CSRs, such as a kubelet's.
	ca := pki.Pair{Cert: authority.CertPEM(), Key: authority.KeyPEM()}
	if err := writePair(ki.kubernetesPKI(c.Name, kubernetesCA), ca); err != nil {
		return err
	}
	front, err := pki.NewAuthority(c.Name, now)
	if err != nil {
		return err
	}
	if err := writeFile(ki.kubernetesPKI(c.Name, frontProxyCA)+".crt", front.CertPEM(), 0o600); err != nil {
		return err
	}
	hosts := []string{c.KVStore.Address.String(), loopback.String(), "localhost", "kubernetes"}
	for _, domain := range []string{"default", "default.svc", "default.svc." + clusterDomain} {
		hosts = append(hosts, "kubernetes."+domain)
	}
	for _, services := range plan.ClusterServiceCIDRs(c.cidrsID()) {
		hosts = append(hosts, services.Addr().Next().String()) // of the Service default/kubernetes
	}
	for _, cert := range []struct {
		name   string
		signer *pki.Authority
		pki.Request
	}{
		{apiServerCert, authority, pki.Request{User: "kube-apiserver", Server: true, Hosts: hosts}},
		{managersCert, authority, pki.Request{User: "kube-managers", Server: true, Hosts: []string{loopback.String()}}},
		{kubeletClientCert, authority, pki.Request{User: "kube-apiserver-kubelet-client", Groups: []string{"system:masters"}}},
		{serviceAccountCert, authority, pki.Request{User: "service-accounts"}},
		{frontProxyCert, front, pki.Request{User: frontProxyCert}},
	} {
		pair, err := cert.signer.Issue(cert.Request, now)
		if err != nil {
			return err
		}
		if err := writePair(ki.kubernetesPKI(c.Name, cert.name), pair); err != nil {
			return err
		}
	}
	for file, user := range map[string]pki.Request{
		ki.managerKubeconfig(c.Name): userControllerManager, ki.schedulerKubeconfig(c.Name): userScheduler,
		ki.controllerKubeconfig(c.Name): userController,
	} {
		if err := writeKubeconfig(file, c, authority, user, now); err != nil {
			return err
		}
	}
	return nil
}

// certifyNewNode is certifyNode for a cluster that is running.
func (ki kubeIssuer) certifyNewNode(c *ClusterState, n *NodeState) error {
	ca := ki.kubernetesPKI(c.Name, kubernetesCA)
	cert, certErr := os.ReadFile(ca + ".crt")
	key, keyErr := os.ReadFile(ca + ".key")
	authority, err := pki.ParseAuthority(cert, key)
	if err := cmp.Or(certErr, keyErr, err); err != nil {
		return fmt.Errorf("reading the Kubernetes CA of cluster %s: %w", c.Name, err)
	}
	return ki.certifyNode(c, n, authority, time.Now())
}

// certifyNode issues the credentials of a node's agent and kubelet.
func (ki kubeIssuer) certifyNode(c *ClusterState, n *NodeState, authority *pki.Authority, now time.Time) error {
	if err := os.MkdirAll(ki.path(c.Name, n.Name, "kubernetes"), 0o700); err != nil {
		return err
	}
	serving := pki.Request{User: "system:node:" + n.objectName(), Groups: []string{"system:nodes"}, Server: true, Hosts: []string{n.objectName()}}
	for _, a := range n.addresses() {
		serving.Hosts = append(serving.Hosts, a.String())
	}
	pair, err := authority.Issue(serving, now)
	if err != nil {
		return err
	}
	if err := writePair(ki.kubeletCert(c.Name, n.Name), pair); err != nil {
		return err
	}
	if err := writeKubeconfig(ki.kubeletKubeconfig(c.Name, n.Name), c, authority,
		userNode(n.objectName()), now); err != nil {
		return err
	}
	return writeKubeconfig(ki.agentKubeconfig(c.Name, n.Name), c, authority, userAgent, now)
}

func writePair(path string, p pki.Pair) error {
	if err := writeFile(path+".crt", p.Cert, 0o600); err != nil {
		return err
	}
	return writeFile(path+".key", p.Key, 0o600)
}

// writeKubeconfig writes a user's kubeconfig with the API server's underlay address.
func writeKubeconfig(file string, c *ClusterState, authority *pki.Authority, user pki.Request, now time.Time) error {
	pair, err := authority.Issue(user, now)
	if err != nil {
		return err
	}
	k := newKubeconfig()
	k.add(c.Name, apiServerURL(c.KVStore.Address, apiServerPort), authority, pair)
	k.CurrentContext = c.Name
	return k.write(file)
}

func apiServerURL(address netip.Addr, port uint16) string {
	return "https://" + netip.AddrPortFrom(address, port).String()
}

// kubeconfig is the part of client-go's Config (v1) that the bed writes.
type kubeconfig struct {
	APIVersion     string              `json:"apiVersion"`
	Kind           string              `json:"kind"`
	CurrentContext string              `json:"current-context"`
	Clusters       []kubeconfigCluster `json:"clusters"`
	Users          []kubeconfigUser    `json:"users"`
	Contexts       []kubeconfigContext `json:"contexts"`
}

type kubeconfigCluster struct {
	Name    string `json:"name"`
	Cluster struct {
		Server string `json:"server"`
		CA     []byte `json:"certificate-authority-data"`
	} `json:"cluster"`
}

type kubeconfigUser struct {
	Name string `json:"name"`
	User struct {
		Cert []byte `json:"client-certificate-data"`
		Key  []byte `json:"client-key-data"`
	} `json:"user"`
}

type kubeconfigContext struct {
	Name    string `json:"name"`
	Context struct {
		Cluster string `json:"cluster"`
		User    string `json:"user"`
	} `json:"context"`
}

func newKubeconfig() *kubeconfig { return &kubeconfig{APIVersion: "v1", Kind: "Config"} }

// add adds a cluster, a user of it, and a context for both, all by the cluster's name.
func (k *kubeconfig) add(cluster, server string, authority *pki.Authority, user pki.Pair) {
	c := kubeconfigCluster{Name: cluster}
	u := kubeconfigUser{Name: cluster}
	ctx := kubeconfigContext{Name: cluster}
	c.Cluster.Server, c.Cluster.CA = server, authority.CertPEM()
	u.User.Cert = user.Cert
	u.User.Key = user.Key
	ctx.Context.Cluster = cluster
	ctx.Context.User = cluster
	k.Clusters = append(k.Clusters, c)
	k.Users = append(k.Users, u)
	k.Contexts = append(k.Contexts, ctx)
}

func readKubeconfig(file string) (*kubeconfig, error) {
	doc, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	k := new(kubeconfig)
	if err := yaml.Unmarshal(doc, k); err != nil {
		return nil, fmt.Errorf("reading %s: %w", file, err)
	}
	return k, nil
}

func (k *kubeconfig) write(file string) error {
	doc, err := yaml.Marshal(k)
	if err != nil {
		return fmt.Errorf("writing %s: %w", file, err)
	}
	return writeFile(file, doc, 0o600)
}
