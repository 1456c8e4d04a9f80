package testbed

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"causeway/identity/pki"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"golang.org/x/sync/errgroup"
)

// A Kubernetes control plane shares the network namespace and address of the
// cluster's etcd. Nodes reach the API server there. Users reach it on the host's
// 127.0.0.1, through a forwarder (forward.go).

const (
	clusterDomain = "cluster.local"
	apiServerPort = 6443
	// Loopback ports on the control plane's machine. Causeway's etcd uses 2379 on its
	// external address.
	etcdPort, etcdPeerPort = 2389, 2390
	controllerManagerPort  = 10257
	schedulerPort          = 10259
)

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// kubernetesNames are the commands of the multi-call binary.
var kubernetesNames = []string{
	"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "etcd", "etcdctl", "etcdutl", "kubelet", "kubectl", "coredns",
}

// Control plane processes. All except etcd and the forwarder can be killed and
// started by these names.
const (
	partEtcd              = "etcd"
	partAPIServer         = "apiserver"
	partControllerManager = "controller-manager"
	partScheduler         = "scheduler"
	partForward           = "forward"
)

// etcdName names a cluster's only etcd member.
const etcdName = "kubernetes"

// controlPlane lists the components on the cluster's machine, in start order.
var controlPlane = []string{partEtcd, partAPIServer, partControllerManager, partScheduler}

// KubernetesState is the persisted state of a cluster's control plane.
type KubernetesState struct {
	// Port is the API server's port on the host's 127.0.0.1.
	Port uint16 `json:"port"`
	// NodeGrace saves [Options.NodeGrace] for controller-manager restarts.
	NodeGrace time.Duration `json:"nodeGrace,omitempty"`
	// Gateway means that the cluster has a controller, as in [Options.Gateway].
	Gateway bool `json:"gateway,omitempty"`
	// DNSZones saves the zones of [Options.GlobalDNS].
	DNSZones []string `json:"dnsZones,omitempty"`
	// TLSInspection saves the option of this name.
	TLSInspection bool `json:"tlsInspection,omitempty"`
	// NodeAPI, WorkloadIdentity and SVIDTTL save the [Options] of these names.
	NodeAPI          bool   `json:"nodeAPI,omitempty"`
	WorkloadIdentity bool   `json:"workloadIdentity,omitempty"`
	SVIDTTL          string `json:"svidTTL,omitempty"`
	// Processes is keyed by component: etcd, apiserver, controller-manager,
	// scheduler, controller, forward.
	Processes map[string]*Process `json:"processes,omitempty"`
}

// Kubeconfig returns the path of a kubeconfig for use on the host, with a
// context for each Kubernetes cluster.
func (b *Bed) Kubeconfig() string { return b.kube().kubeconfig() }

// kubeLayout names the files of a bed's Kubernetes clusters.
type kubeLayout struct{ dir string }

func (l layout) kube() kubeLayout { return kubeLayout{l.dir} }

func (l kubeLayout) path(parts ...string) string { return layout{dir: l.dir}.path(parts...) }

func (l kubeLayout) kubeconfig() string { return l.path(kubeconfigName) }

func (l kubeLayout) kubernetes(cluster string, parts ...string) string {
	return l.path(append([]string{cluster, "kubernetes"}, parts...)...)
}
func (l kubeLayout) etcdData(cluster string) string      { return l.kubernetes(cluster, "etcd") }
func (l kubeLayout) partLog(cluster, part string) string { return l.kubernetes(cluster, part+".log") }

// cgroupPart returns a component's cgroup. The forwarder and the egress proxy are
// outside the cluster's machine, and outlive it.
func cgroupPart(cluster, part string) string {
	if part == partForward || part == partEgress {
		return filepath.Join(cluster, part)
	}
	return filepath.Join(cluster, kvstoreName, part)
}

// serviceCIDRs returns a cluster's Service CIDRs with the API server's family
// first, as Kubernetes requires.
func (c *ClusterState) serviceCIDRs() []netip.Prefix {
	cidrs := c.inFamilies(plan.ClusterServiceCIDRs(c.cidrsID()))
	if c.KVStore.Address.Is6() {
		slices.Reverse(cidrs)
	}
	return cidrs
}

// dnsAddress returns the IP of kube-system/kube-dns: the tenth in the first
// Service CIDR.
func (c *ClusterState) dnsAddress() netip.Addr {
	a := c.serviceCIDRs()[0].Addr()
	for range 10 {
		a = a.Next()
	}
	return a
}

// controlPlaneRunner starts the Kubernetes control planes and Causeway's
// controller, and applies their initial objects.
type controlPlaneRunner struct {
	layout
	store    *stateStore
	executor executor
	networks *podNetworking
}

// partCommand returns the command line of a part of a cluster's control plane.
func (cr *controlPlaneRunner) partCommand(c *ClusterState, part string) []string {
	cert := func(name string) string { return cr.kube().kubernetesPKI(c.Name, name) }
	program := func(name string, args ...string) []string {
		return append([]string{filepath.Join(cr.binDir(), name)}, args...)
	}
	// manager holds the flags common to the controller manager and the scheduler. Each
	// has one replica, so leader election is off.
	manager := func(name, kubeconfig string, port uint16, args ...string) []string {
		return program(name, append([]string{
			"--kubeconfig=" + kubeconfig, "--authentication-kubeconfig=" + kubeconfig, "--authorization-kubeconfig=" + kubeconfig,
			"--bind-address=" + loopback.String(), fmt.Sprintf("--secure-port=%d", port),
			"--tls-cert-file=" + cert(managersCert) + ".crt", "--tls-private-key-file=" + cert(managersCert) + ".key",
			"--leader-elect=false", "--profiling=false",
		}, args...)...)
	}
	switch part {
	case partEtcd:
		peer := urlAt(etcdPeerPort)
		return program("etcd", "--name="+etcdName, "--data-dir="+cr.kube().etcdData(c.Name),
			"--listen-client-urls="+urlAt(etcdPort), "--advertise-client-urls="+urlAt(etcdPort),
			"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster="+etcdName+"="+peer,
			// Killing a process loses no writes, so fsync is unnecessary.
			"--unsafe-no-fsync", "--log-level=warn")
	case partAPIServer:
		return program("kube-apiserver",
			"--bind-address="+c.KVStore.Address.String(), "--advertise-address="+c.KVStore.Address.String(), fmt.Sprintf("--secure-port=%d", apiServerPort),
			"--etcd-servers="+urlAt(etcdPort),
			"--tls-cert-file="+cert(apiServerCert)+".crt", "--tls-private-key-file="+cert(apiServerCert)+".key",
			"--client-ca-file="+cert(kubernetesCA)+".crt",
			"--authentication-config="+cr.kube().kubernetes(c.Name, "authentication.yaml"),
			"--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction", "--allow-privileged",
			"--service-account-issuer=https://kubernetes.default.svc."+clusterDomain,
			"--service-account-key-file="+cert(serviceAccountCert)+".crt", "--service-account-signing-key-file="+cert(serviceAccountCert)+".key",
			// Call webhooks and extension API servers at their pod IPs: Service IPs work only
			// on nodes.
			"--service-cluster-ip-range="+joined(c.serviceCIDRs()), "--enable-aggregator-routing",
			"--kubelet-certificate-authority="+cert(kubernetesCA)+".crt", "--kubelet-preferred-address-types=InternalIP",
			"--kubelet-client-certificate="+cert(kubeletClientCert)+".crt", "--kubelet-client-key="+cert(kubeletClientCert)+".key",
			"--requestheader-client-ca-file="+cert(frontProxyCA)+".crt", "--requestheader-allowed-names="+frontProxyCert,
			"--requestheader-username-headers=X-Remote-User", "--requestheader-group-headers=X-Remote-Group", "--requestheader-extra-headers-prefix=X-Remote-Extra-",
			"--proxy-client-cert-file="+cert(frontProxyCert)+".crt", "--proxy-client-key-file="+cert(frontProxyCert)+".key",
			"--audit-policy-file="+cr.kube().kubernetes(c.Name, "audit-policy.yaml"),
			"--audit-log-path="+cr.kube().auditLog(c.Name), "--audit-log-maxbackup=1",
			"--egress-selector-config-file="+cr.kube().kubernetes(c.Name, "egress.yaml"), "--profiling=false")
	case partControllerManager:
		command := manager("kube-controller-manager", cr.kube().managerKubeconfig(c.Name), controllerManagerPort,
			"--use-service-account-credentials", "--service-account-private-key-file="+cert(serviceAccountCert)+".key", "--root-ca-file="+cert(kubernetesCA)+".crt",
			"--cluster-signing-cert-file="+cert(kubernetesCA)+".crt", "--cluster-signing-key-file="+cert(kubernetesCA)+".key",
			// The bed assigns the nodes' pod CIDRs.
			"--allocate-node-cidrs=false", "--cluster-cidr="+joined(c.PodCIDRs()), "--service-cluster-ip-range="+joined(c.serviceCIDRs()))
		if grace := c.Kubernetes.NodeGrace; grace > 0 {
			command = append(command, "--node-monitor-grace-period="+grace.String())
		}
		return command
	case partScheduler:
		return manager("kube-scheduler", cr.kube().schedulerKubeconfig(c.Name), schedulerPort)
	case partController:
		return cr.controllerCommand(c)
	}
	panic("not a control plane component: " + part)
}

func urlAt(port uint16) string { return "http://" + netip.AddrPortFrom(loopback, port).String() }

func joined[T fmt.Stringer](all []T) string {
	var s []string
	for _, one := range all {
		s = append(s, one.String())
	}
	return strings.Join(s, ",")
}

// authenticationConfig allows anonymous requests only for health checks.
const authenticationConfig = `apiVersion: apiserver.config.k8s.io/v1
kind: AuthenticationConfiguration
anonymous:
  enabled: true
  conditions: [{path: /livez}, {path: /readyz}, {path: /healthz}]
`

// auditPolicy logs the requests of Causeway's agents and etcd, whether the bed or
// the installer started them.
const auditPolicy = `apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  userGroups: ["causeway:agents", "causeway:controllers", "system:serviceaccounts:causeway-system"]
`

// AuditLog returns the path of the API server's audit log of agent requests,
// which has one audit.k8s.io/v1 Event per line.
func (b *Bed) AuditLog(cluster string) string { return b.kube().auditLog(cluster) }

func (l kubeLayout) auditLog(cluster string) string { return l.kubernetes(cluster, "audit.log") }

// partHealth returns the URL of a component's health check.
func partHealth(c *ClusterState, part string) string {
	switch part {
	case partEtcd:
		return urlAt(etcdPort) + "/health"
	case partControllerManager:
		return apiServerURL(loopback, controllerManagerPort) + "/healthz"
	case partScheduler:
		return apiServerURL(loopback, schedulerPort) + "/healthz"
	}
	return apiServerURL(c.KVStore.Address, apiServerPort) + "/readyz"
}

// prepareKubernetes exposes each cluster's API server, and writes the components' files.
func (cr *controlPlaneRunner) prepareKubernetes(ctx context.Context, s *State) error {
	for _, c := range s.Clusters {
		if err := os.MkdirAll(cr.kube().volumes(c.Name), 0o700); err != nil {
			return err
		}
		for name, content := range map[string]string{
			"authentication.yaml": authenticationConfig, "audit-policy.yaml": auditPolicy,
			"egress.yaml": fmt.Sprintf(egressConfig, cr.kube().egressSocket(c.Name)),
		} {
			if err := writeFile(cr.kube().kubernetes(c.Name, name), []byte(content), 0o600); err != nil {
				return err
			}
		}
	}
	// First, because kubeconfigs have its port.
	if err := eachCluster(ctx, s, cr.startForward); err != nil {
		return err
	}
	if err := eachCluster(ctx, s, cr.startEgress); err != nil {
		return err
	}
	return kubeIssuer{cr.kube()}.certifyKubernetes(s)
}

// startControlPlane starts the stopped control plane components, and waits until
// they are healthy.
func (cr *controlPlaneRunner) startControlPlane(ctx context.Context, s *State, c *ClusterState) error {
	if err := cr.startParts(ctx, s, c, partEtcd); err != nil {
		return err
	}
	if err := cr.startParts(ctx, s, c, partAPIServer); err != nil {
		return err
	}
	return cr.startParts(ctx, s, c, partControllerManager, partScheduler)
}

// startParts starts the given components if needed, and waits until all are healthy.
func (cr *controlPlaneRunner) startParts(ctx context.Context, s *State, c *ClusterState, parts ...string) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, part := range parts {
		g.Go(func() error {
			p := c.Kubernetes.Processes[part]
			if !p.alive() {
				var err error
				if p, err = cr.startPart(ctx, s, c, part); err != nil {
					return err
				}
			}
			return cr.waitPart(ctx, c, part, p)
		})
	}
	return g.Wait()
}

func (cr *controlPlaneRunner) startPart(ctx context.Context, s *State, c *ClusterState, part string) (*Process, error) {
	cgroup := s.cgroup(cgroupPart(c.Name, part))
	if err := host.MakeCgroup(cgroup); err != nil {
		return nil, err
	}
	argv := cr.partCommand(c, part)
	if part == partControllerManager && (!s.Bare || c.Chained) {
		argv = append(argv, "--enable-hostpath-provisioner") // otherwise the provisioner is a pod, which has no network yet
	}
	sp := spec{
		argv: argv, env: host.Sharing(cr.environ("")), timerSlack: true, netns: cr.kvstoreNS(c.Name), cgroup: cgroup,
		log: cr.kube().partLog(c.Name, part),
	}
	if part == partController {
		sp.env = s.daemonEnviron(cr.environ(""))
		sp.timerSlack = false
	}
	if part == partControllerManager {
		sp.mounts = func() error { return cr.kube().mountVolumes(c.Name) }
	}
	p, err := spawn(sp)
	if err != nil {
		return nil, err
	}
	return p, cr.recordPart(ctx, c.Name, part, p)
}

func (cr *controlPlaneRunner) recordPart(ctx context.Context, cluster, part string, p *Process) error {
	return cr.store.update(ctx, func(s *State) error {
		c, err := s.cluster(cluster)
		if err != nil {
			return err
		}
		if c.Kubernetes.Processes == nil {
			c.Kubernetes.Processes = map[string]*Process{}
		}
		c.Kubernetes.Processes[part] = p
		return nil
	})
}

// waitPart polls a component until it is healthy.
func (cr *controlPlaneRunner) waitPart(ctx context.Context, c *ClusterState, part string, p *Process) error {
	if part == partController {
		return cr.waitController(ctx, c.Name, p)
	}
	client, err := cr.kubernetesHTTP(c)
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()
	what := fmt.Sprintf("Kubernetes %s of cluster %s", part, c.Name)
	return waitHealthy(ctx, what, cr.kube().partLog(c.Name, part), p, func(ctx context.Context) error {
		return checkHealth(ctx, client, partHealth(c, part))
	})
}

// waitHealthy polls until the check passes, the process exits, or ctx ends.
func waitHealthy(ctx context.Context, what, log string, p *Process, probe func(context.Context) error) error {
	for {
		err := probe(ctx)
		if err == nil {
			return nil
		}
		if !p.alive() {
			return withLog(fmt.Errorf("the %s ended", what), log)
		}
		select {
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), context.Canceled) {
				return ctx.Err()
			}
			return withLog(fmt.Errorf("the %s is not healthy (%w): %w", what, err, context.Cause(ctx)), log)
		case <-time.After(5 * host.PollInterval):
		}
	}
}

// kubernetesHTTP returns an administrator's client that dials from the control
// plane's namespace.
func (cr *controlPlaneRunner) kubernetesHTTP(c *ClusterState) (*http.Client, error) {
	k, err := readKubeconfig(cr.kube().adminKubeconfig(c.Name))
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(k.Users, func(u kubeconfigUser) bool { return u.Name == c.Name })
	cert, err := pki.Pair{Cert: k.Users[i].User.Cert, Key: k.Users[i].User.Key}.TLS()
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(k.Clusters[i].Cluster.CA)
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		return dialIn(ctx, cr.kvstoreNS(c.Name), network, address)
	}
	return &http.Client{
		Timeout:   5 * time.Second,
		Transport: &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{cert}}},
	}, nil
}

// getObject reads an object, or a list, from a cluster's API server.
func getObject(ctx context.Context, client *http.Client, c *ClusterState, path string, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, apiServerURL(c.KVStore.Address, apiServerPort)+path, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(io.LimitReader(resp.Body, 512))
		return fmt.Errorf("GET %s: %s: %s", path, resp.Status, body)
	}
	return json.NewDecoder(resp.Body).Decode(into)
}

// KubernetesStatus is the current status of a Kubernetes cluster.
type KubernetesStatus struct {
	// Server is the API server's URL on the host.
	Server string `json:"server"`
	// Version is the API server's version, or empty if it does not respond.
	Version string `json:"version,omitempty"`
	// Parts is keyed by component: etcd, apiserver, controller-manager, scheduler
	// and, with a gateway, controller.
	Parts map[string]ProcessStatus `json:"parts"`
	// Problems of the control plane and its nodes.
	Problems []string `json:"problems"`
}

// kubernetesStatus queries the status of a cluster's API server and nodes.
func (cr *controlPlaneRunner) kubernetesStatus(ctx context.Context, c *ClusterState) *KubernetesStatus {
	st := &KubernetesStatus{Server: apiServerURL(loopback, c.Kubernetes.Port), Parts: map[string]ProcessStatus{}, Problems: []string{}}
	for _, part := range c.Kubernetes.parts() {
		st.Parts[part] = processStatus(c.Kubernetes.Processes[part], c.KVStore.Address, cr.kvstoreNS(c.Name),
			cr.kube().partLog(c.Name, part))
	}
	for _, part := range slices.Sorted(maps.Keys(st.Parts)) {
		if !st.Parts[part].Alive {
			st.Problems = append(st.Problems, fmt.Sprintf("its %s is not running", part))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	err := func() error {
		client, err := cr.kubernetesHTTP(c)
		if err != nil {
			return err
		}
		defer client.CloseIdleConnections()
		var version struct{ GitVersion string }
		if err := getObject(ctx, client, c, "/version", &version); err != nil {
			return err
		}
		st.Version = version.GitVersion
		waiting, err := notReady(ctx, client, c)
		st.Problems = append(st.Problems, waiting...)
		return err
	}()
	if err != nil && st.Parts[partAPIServer].Alive {
		st.Problems = append(st.Problems, "its API server does not respond: "+err.Error())
	}
	return st
}

// dnsProblem reports that cluster DNS is unavailable.
const dnsProblem = "cluster DNS is not available"

// notReady lists the nodes and cluster DNS if the API server reports them as not ready.
func notReady(ctx context.Context, client *http.Client, c *ClusterState) (problems []string, err error) {
	type condition struct{ Type, Status, Message string }
	var nodes struct {
		Items []struct {
			Metadata struct{ Name string }
			Status   struct{ Conditions []condition }
		}
	}
	if err := getObject(ctx, client, c, "/api/v1/nodes", &nodes); err != nil {
		return nil, err
	}
	states := map[string]string{}
	for _, n := range nodes.Items {
		states[n.Metadata.Name] = statusNotReported
		for _, cond := range n.Status.Conditions {
			if cond.Type == "Ready" {
				states[n.Metadata.Name] = cond.Message
				if cond.Status == "True" {
					states[n.Metadata.Name] = ""
				}
			}
		}
	}
	for _, n := range c.Nodes {
		if message, there := states[n.objectName()]; !there {
			problems = append(problems, fmt.Sprintf("%s has not registered", n.Name))
		} else if message != "" {
			problems = append(problems, fmt.Sprintf("%s is not ready: %s", n.Name, message))
		}
	}
	var dns struct {
		Status struct{ AvailableReplicas int }
	}
	if err := getObject(ctx, client, c, "/apis/apps/v1/namespaces/kube-system/deployments/coredns", &dns); err != nil {
		return problems, err
	}
	if dns.Status.AvailableReplicas == 0 {
		problems = append(problems, dnsProblem)
	}
	return problems, nil
}

//go:embed kubernetes.yaml
var kubernetesManifest string

// afterAgents is the manifest line that ends the objects for the bed's own agents.
const afterAgents = "# What follows bare clusters have too.\n"

// bringUpKubernetes starts a cluster's control plane for the first time, and
// applies its initial objects.
func (cr *controlPlaneRunner) bringUpKubernetes(ctx context.Context, s *State, c *ClusterState) error {
	if err := cr.startControlPlane(ctx, s, c); err != nil {
		return err
	}
	kubeadm, err := kubeadmConfig(c)
	if err != nil {
		return err
	}
	manifest := kubernetesManifest
	if !c.network().managed {
		manifest += kubeadmManifest
	}
	if c.Chained && !c.network().noKubeProxy {
		manifest += kubeProxyManifest
	}
	manifest = strings.NewReplacer("{{.Domain}}", clusterDomain, "{{.DNS}}", c.dnsAddress().String(), "{{.Resolver}}", plan.WorldHosts[0].String(), "{{.APIServer}}", c.KVStore.Address.String(),
		"{{.APIServerPort}}", fmt.Sprint(apiServerPort), "{{.Kubeadm}}", kubeadm, "{{.PodCIDRs}}", joined(c.PodCIDRs())).Replace(manifest)
	if s.Bare {
		_, manifest, _ = strings.Cut(manifest, afterAgents)
	}
	nodes, err := nodesManifest(c, c.Nodes...)
	if err != nil {
		return err
	}
	// CRDs first: cluster DNS watches ServiceImports from its start.
	if err := cr.executor.runTool(ctx, c.Name, c.initialCRDs()+"\n---\n"+manifest+nodes, "kubectl", "apply",
		"--server-side", "--field-manager=testbed", "-f", "-"); err != nil {
		return fmt.Errorf("applying the initial Kubernetes objects of cluster %s: %w", c.Name, err)
	}
	return cr.applyNetwork(ctx, s, c)
}

// kubeconfigOf returns the kubeconfig for commands on a cluster's machines; empty if it has no Kubernetes.
func (ex executor) kubeconfigOf(s *State, cluster string) string {
	if !s.hasKubernetes() {
		return ""
	}
	return ex.kube().adminKubeconfig(cluster)
}

// hasKubernetes reports whether the bed's clusters are Kubernetes clusters.
func (s *State) hasKubernetes() bool { return s.Clusters[0].Kubernetes != nil }
