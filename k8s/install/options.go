// Package install installs Causeway in a Kubernetes cluster and uninstalls it.
//
// options.go defines the options. objects.go, rbac.go, node.go, store.go and
// controller.go are the only source of the Kubernetes objects, from which
// chart.go also generates the Helm chart. apply.go, wait.go and remove.go manage
// the objects in a cluster. change.go lists the checks and repairs that come
// first, for both the CLI and the chart's setup Job.
package install

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/installopt"
	"causeway/internal/upgrade"
	"causeway/internal/validate"
	"causeway/k8s/install/internal/naming"
	"causeway/lb"
	"causeway/observe/api"
)

// Networking modes.
const (
	// ModeCNI means that Causeway provides pod IPs and routing.
	ModeCNI = naming.ModeCNI
	// ModeChained means that another CNI plugin provides the pod network, and
	// Causeway's plugin runs after it.
	ModeChained = naming.ModeChained
)

// Defaults of Options.
const (
	DefaultNamespace = "causeway-system"

	DefaultCNIBinDir  = "/opt/cni/bin"
	DefaultCNIConfDir = "/etc/cni/net.d"
)

// Options configures an installation. It is stored in the ConfigMap
// [OptionsName] for upgrades. Each field has a row in [installopt.All].
type Options struct {
	// ClusterName and ClusterID are as in the agent configuration. ID 0 selects a
	// free ID automatically.
	ClusterName string             `json:"clusterName"`
	ClusterID   identity.ClusterID `json:"clusterID,omitempty"`
	// ClusterLabels sets cluster.labels in the agent configuration.
	ClusterLabels map[string]string `json:"clusterLabels,omitempty"`
	// Namespace holds all namespaced objects.
	Namespace string `json:"namespace"`
	// Image is the container image for the agents and etcd.
	Image string `json:"image"`
	// Mode is ModeCNI or ModeChained.
	Mode string `json:"mode"`
	// RouteByAddress is for a CNI plugin that gives nodes no pod CIDR. It requires
	// ModeChained, and makes PodCIDRs optional.
	RouteByAddress bool `json:"routeByAddress,omitempty"`
	// PodCIDRs and ServiceCIDRs each hold one CIDR, or one per IP family.
	PodCIDRs     []netip.Prefix `json:"podCIDRs"`
	ServiceCIDRs []netip.Prefix `json:"serviceCIDRs"`
	// NodeCIDRs is for clusters in which Kubernetes gives Nodes no pod CIDR.
	NodeCIDRs NodeCIDRs `json:"nodeCIDRs,omitzero"`
	// APIServer is the "host:port" at which nodes reach the API server directly,
	// since Services depend on the agents. Empty means the "kubernetes" Service,
	// which then requires kube-proxy.
	APIServer string `json:"apiServer,omitempty"`
	// Encryption is the agents' encryption mode.
	Encryption identity.Encryption `json:"encryption"`
	// Routing sets routing in the agent configuration. Empty means tunnel.
	Routing api.RoutingMode `json:"routing,omitempty"`
	// BigTCP sets bigTCP in the agent configuration. Empty means off.
	BigTCP api.BigTCPMode `json:"bigTCP,omitempty"`
	// PolicyMode and PolicyAudit set policy in the agent configuration.
	PolicyMode  string `json:"policyMode,omitempty"`
	PolicyAudit bool   `json:"policyAudit,omitempty"`
	// Acknowledge sets acknowledge in the agent configuration.
	Acknowledge []string `json:"acknowledge,omitempty"`
	// LogLevel of the agents: debug, info, warn or error.
	LogLevel string `json:"logLevel,omitempty"`
	// Aliases sets peering.aliases in the agent configuration. Empty selects the
	// default.
	Aliases []netip.Prefix `json:"aliases,omitempty"`
	// ExclusivePodCIDRs sets cluster.exclusivePodCIDRs.
	ExclusivePodCIDRs bool `json:"exclusivePodCIDRs,omitempty"`
	// Standby sets cluster.standby.
	Standby bool `json:"standby,omitempty"`
	// AliasPodIPs sets peering.aliasPodIPs.
	AliasPodIPs bool `json:"aliasPodIPs,omitempty"`
	// ExternalBackendCIDRs sets cluster.externalBackendCIDRs.
	ExternalBackendCIDRs []netip.Prefix `json:"externalBackendCIDRs,omitempty"`
	// Masquerade sets masquerade in the agent configuration.
	Masquerade Masquerade `json:"masquerade,omitzero"`
	// MetricsPort is the port on which agents serve metrics at their node IPs. 0
	// disables it, and nil means ports.Metrics.
	MetricsPort *uint16 `json:"metricsPort,omitempty"`
	// VXLANPort is the agents' UDP port for VXLAN; 0 means ports.VXLAN.
	VXLANPort uint16 `json:"vxlanPort,omitempty"`
	// MTU sets node.mtu in the agent configuration; 0 means that of the interface.
	MTU uint16 `json:"mtu,omitempty"`
	// Ports holds the other ports on nodes.
	Ports Ports `json:"ports,omitzero"`
	// Metrics selects objects for the Prometheus Operator.
	Metrics Metrics `json:"metrics,omitzero"`
	// ImagePullSecrets names Secrets in Namespace.
	ImagePullSecrets []string `json:"imagePullSecrets,omitempty"`
	// Agent, Etcd and Controller configure each component's pods.
	Agent      Workload `json:"agent,omitzero"`
	Etcd       Workload `json:"etcd,omitzero"`
	Controller Workload `json:"controller,omitzero"`
	// ControllerReplicas is the number of the controller's pods; 0 means
	// installopt.DefaultReplicas.
	ControllerReplicas int32 `json:"controllerReplicas,omitempty"`
	// AgentUpdateStrategy controls how an upgrade replaces agents.
	AgentUpdateStrategy UpdateStrategy `json:"agentUpdateStrategy,omitzero"`
	// Gateway configures Gateway API and Ingress.
	Gateway Gateway `json:"gateway,omitzero"`
	// AddressPool holds the addresses for LoadBalancer Services, each entry a
	// CIDR or FIRST-LAST.
	AddressPool []string `json:"addressPool,omitempty"`
	// LoadBalancer sets loadBalancer in the agent configuration.
	LoadBalancer LoadBalancer `json:"loadBalancer,omitzero"`
	// Limits holds the sizes of BPF maps and the quota for peers.
	Limits Limits `json:"limits,omitzero"`
	// Flows configures flow records, their metrics and their export.
	Flows Flows `json:"flows,omitzero"`
	// Hubble configures the listeners of Hubble's API.
	Hubble Hubble `json:"hubble,omitzero"`
	// UI configures the shared web UI.
	UI UI `json:"ui,omitzero"`
	// AccessLog makes agents write each of the proxies' requests to standard output.
	AccessLog bool `json:"accessLog,omitempty"`
	// Tracing configures the proxies' spans.
	Tracing Tracing `json:"tracing,omitzero"`
	// WorkloadIdentity configures SVIDs for pods.
	WorkloadIdentity WorkloadIdentity `json:"workloadIdentity,omitzero"`
	// TLSInspection lets the controller give nodes the Secrets and CAs that their
	// pods' policies need.
	TLSInspection bool `json:"tlsInspection,omitempty"`
	// InspectionCA selects the CA for TLS inspection.
	InspectionCA InspectionCA `json:"inspectionCA,omitzero"`
	// ClustersetDNS configures the DNS server for clusterset.local.
	ClustersetDNS ClustersetDNS `json:"clustersetDNS,omitzero"`
	// GlobalDNS configures the DNS servers for names that several clusters serve.
	GlobalDNS GlobalDNS `json:"globalDNS,omitzero"`
	// Transit exposes one port for peers that cannot reach the nodes.
	Transit Transit `json:"transit,omitzero"`
	// NodeCredentials gives each node its own etcd user, and keeps the CA key from
	// agents.
	NodeCredentials bool `json:"nodeCredentials,omitempty"`
	// Members is the number of etcd members: 1, 3 or 5.
	Members int `json:"members"`
	// StorageClass and StorageSize of each member's volume. An empty class is the
	// cluster's default.
	StorageClass string `json:"storageClass,omitempty"`
	StorageSize  string `json:"storageSize"`
	// StoreNodes lists the nodes that members prefer, one each, by their
	// kubernetes.io/hostname label. The data is then on the nodes' disks.
	StoreNodes []string `json:"storeNodes,omitempty"`
	// CNIBinDir and CNIConfDir are the container runtime's CNI plugin and
	// configuration directories. Empty selects the usual paths.
	CNIBinDir  string `json:"cniBinDir,omitempty"`
	CNIConfDir string `json:"cniConfDir,omitempty"`
	// StoreToken is the etcd cluster token, unique to this installation. The
	// first install generates it.
	StoreToken string `json:"storeToken"`
	// Release names the Helm release that manages the installation, if one does.
	Release string `json:"helmRelease,omitempty"`

	// growsStore means that Members is 1 only because the cluster was small. The controller
	// then chooses the number.
	growsStore bool
	// rollsBack means that the objects are for the previous version.
	rollsBack bool
	previous  previousInstall
}

// SetDefaults applies defaults to unset options.
func (o *Options) SetDefaults() {
	setDefault(&o.Namespace, DefaultNamespace)
	setDefault(&o.Image, installopt.DefaultImage)
	setDefault(&o.Mode, ModeCNI)
	if o.Mode == ModeChained {
		setDefault(&o.Encryption, identity.EncryptInterCluster) // the primary plugin carries intra-cluster traffic
	}
	setDefault(&o.Encryption, identity.EncryptAll)
	if o.BigTCP == api.BigTCPOff {
		o.BigTCP = "" // Naming the default must not restart the agents.
	}
	if o.Routing == api.RoutingTunnel {
		o.Routing = ""
	}
	setDefault(&o.Members, installopt.DefaultMembers)
	setDefault(&o.StorageSize, installopt.DefaultStorage)
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// tokenPattern also matches release names, the chart's default for the token.
const tokenPattern = `[A-Za-z0-9][A-Za-z0-9._-]{0,63}`

func matches(pattern, text string) bool {
	return regexp.MustCompile("^(" + pattern + ")$").MatchString(text)
}

// Check validates the options. Each error names the relevant "clustermesh
// install" flag.
func (o *Options) Check() error {
	if o.RouteByAddress && o.Mode != ModeChained {
		return fmt.Errorf("--route-by-address requires --mode %s", ModeChained)
	}
	if err := validateNodeCIDRs(o); err != nil {
		return err
	}
	if len(o.PodCIDRs) == 0 && !o.RouteByAddress {
		return errors.New("the cluster's pod CIDRs are not known: " +
			"pass --pod-cidr with the value of kube-controller-manager's --cluster-cidr, such as 10.244.0.0/16; " +
			"if it has none, choose an unused CIDR and enable --allocate-node-cidrs")
	}
	if len(o.ServiceCIDRs) == 0 {
		return errors.New("the cluster's service CIDRs are not known: " +
			"pass --service-cidr with the value of kube-apiserver's --service-cluster-ip-range, such as 10.96.0.0/12")
	}
	if err := o.checkDNS(); err != nil {
		return err
	}
	info := identity.ClusterInfo{
		Name: o.ClusterName, ID: max(o.ClusterID, 1), Version: "any", PodCIDRs: o.PodCIDRs,
		ServiceCIDRs: o.ServiceCIDRs,
	}
	if o.RouteByAddress {
		info = identity.ByAddressCluster(info)
	}
	if err := identity.CheckCluster(info); err != nil {
		return fmt.Errorf("%w: see --cluster-name, --cluster-id, --pod-cidr and --service-cidr", err)
	}
	if _, err := clusterlabels.NewClusterLabels(o.ClusterLabels); err != nil {
		return fmt.Errorf("--cluster-labels: %w", err)
	}
	if err := validate.Name("--namespace", o.Namespace); err != nil {
		return err
	}
	if !matches(installopt.ImagePattern, o.Image) {
		return fmt.Errorf("--image %q is not an image name, such as %s:v1", o.Image, installopt.DefaultImage)
	}
	if o.Mode != ModeCNI && o.Mode != ModeChained {
		return fmt.Errorf("--mode %q is not one of %s and %s", o.Mode, ModeCNI, ModeChained)
	}
	if _, err := identity.ParseEncryption(string(o.Encryption)); err != nil {
		return fmt.Errorf("--encryption: %w", err)
	}
	if err := validateRouting(o); err != nil {
		return err
	}
	if err := o.BigTCP.Check(); err != nil {
		return fmt.Errorf("--big-tcp: %w", err)
	}
	if o.Mode == ModeChained && o.BigTCP == api.BigTCPOn {
		return fmt.Errorf("--big-tcp on is not supported with --mode %s, "+
			"because the primary CNI plugin owns the pods' interfaces: configure it there", ModeChained)
	}
	for _, id := range o.Acknowledge {
		if err := upgrade.CheckLimitation(id); err != nil {
			return fmt.Errorf("--acknowledge: %w", err)
		}
	}
	if err := api.CheckAcknowledged(o.Acknowledge); err != nil {
		return fmt.Errorf("--acknowledge: %w", err)
	}
	if o.LogLevel != "" && new(slog.Level).UnmarshalText([]byte(o.LogLevel)) != nil {
		return fmt.Errorf("--log-level %q is not one of debug, info, warn and error", o.LogLevel)
	}
	if err := identity.CheckAliasPool(o.Aliases); err != nil {
		return fmt.Errorf("--aliases: %w", err)
	}
	if err := lb.CheckExternalCIDRs(o.ExternalBackendCIDRs); err != nil {
		return fmt.Errorf("--external-backend-cidrs: %w", err)
	}
	if err := o.checkMasquerade(); err != nil {
		return err
	}
	if err := o.checkLoadBalancer(); err != nil {
		return err
	}
	if err := o.Transit.check(); err != nil {
		return err
	}
	if err := o.GlobalDNS.check(); err != nil {
		return err
	}
	if err := o.UI.check(); err != nil {
		return err
	}
	for _, option := range installopt.All {
		if err := option.Check(o); err != nil {
			return err
		}
	}
	if err := o.checkFlows(); err != nil {
		return err
	}
	if err := o.WorkloadIdentity.checkSPIFFE(o.ClusterName); err != nil {
		return err
	}
	if err := o.checkIssuers(); err != nil {
		return err
	}
	if err := o.WorkloadIdentity.check(o.Mode); err != nil {
		return err
	}
	if err := o.checkGateway(); err != nil {
		return err
	}
	if err := o.checkListeners(); err != nil {
		return err
	}
	if err := o.checkMTU(); err != nil {
		return err
	}
	if err := o.checkWorkloads(); err != nil {
		return err
	}
	if o.APIServer != "" {
		if host, port, err := net.SplitHostPort(o.APIServer); err != nil || host == "" || port == "" ||
			strings.ContainsAny(o.APIServer, " \"'/\\") {
			return fmt.Errorf("--api-server %q: want host:port, as nodes reach it", o.APIServer)
		}
	}
	if o.Members != 1 && o.Members != 3 && o.Members != 5 {
		return fmt.Errorf(
			"--etcd-members %d: want 3, which tolerates one failure, 5, or 1 for a cluster of one or two nodes",
			o.Members)
	}
	if q, err := resource.ParseQuantity(o.StorageSize); err != nil || q.Sign() <= 0 {
		return fmt.Errorf("--etcd-storage-size %q is not a size, such as %s", o.StorageSize, installopt.DefaultStorage)
	}
	if o.StorageClass != "" {
		if err := validate.Name("--etcd-storage-class", strings.ReplaceAll(o.StorageClass, ".", "-")); err != nil {
			return err
		}
	}
	if n := len(o.StoreNodes); n != 0 &&
		(n != o.Members || n != len(slices.Compact(slices.Sorted(slices.Values(o.StoreNodes))))) {
		return fmt.Errorf("--etcd-nodes %s: the %d etcd members need one node each: list as many as --etcd-members",
			strings.Join(o.StoreNodes, ","), o.Members)
	}
	if len(o.StoreNodes) > 0 && o.StorageClass != "" {
		return errors.New("--etcd-nodes and --etcd-storage-class are mutually exclusive: " +
			"the data is either on the nodes' disks or in volumes of a class")
	}
	for _, d := range [][2]string{{"--cni-bin-dir", o.CNIBinDir}, {"--cni-conf-dir", o.CNIConfDir}} {
		if d[1] != "" && !matches(installopt.DirPattern, d[1]) {
			return fmt.Errorf("%s %q: want the path of a directory on nodes, such as %s", d[0], d[1], DefaultCNIBinDir)
		}
	}
	if !matches(tokenPattern, o.StoreToken) && o.Release == "" { // The chart's schema has its own rule.
		return fmt.Errorf("the etcd token %q is not up to 64 letters, digits and hyphens", o.StoreToken)
	}
	return nil
}

// CheckChange compares the installed options with wanted and rejects changes to
// immutable ones.
func (o *Options) CheckChange(wanted *Options) error {
	before := *o
	after := *wanted
	before.Ports, after.Ports = o.Ports.WithDefaults(), wanted.Ports.WithDefaults()
	namespace := installopt.Option{Flag: "namespace", Field: "namespace", Fixed: "it contains the etcd volumes"}
	for _, f := range append([]installopt.Option{namespace}, installopt.All...) {
		if has, wants := fmt.Sprint(f.In(&before)), fmt.Sprint(f.In(&after)); f.Fixed != "" && has != wants {
			return fmt.Errorf("--%s: cannot change the installed value %q to %q: %s; "+
				"uninstall with --purge first, which disconnects all other clusters",
				f.Flag, has, wants, f.Fixed)
		}
	}
	if size, err := resource.ParseQuantity(wanted.StorageSize); err == nil && isLarger(o.StorageSize, size) {
		return fmt.Errorf("--etcd-storage-size: cannot change the installed value %q to %q: volumes cannot shrink",
			o.StorageSize, wanted.StorageSize)
	}
	return nil
}

// hasNodeAPI reports whether a feature needs agents to call the controller.
func (o *Options) hasNodeAPI() bool {
	return o.NodeCredentials || o.WorkloadIdentity.Enabled || o.TLSInspection
}
