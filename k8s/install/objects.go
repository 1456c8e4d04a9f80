package install

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/internal/ports"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/relay"
)

// Names of objects.
const (
	AgentName   = naming.Agent       // ServiceAccount, ClusterRole, ConfigMap, DaemonSet
	StoreName   = "causeway-etcd"    // ServiceAccount, Role, Service, StatefulSet, PodDisruptionBudget
	PeeringName = "causeway-peering" // Service
	// AuthorityName names the Secret that holds the cluster's CA as ca.crt and
	// ca.key.
	AuthorityName = naming.Authority
	// OptionsName names the ConfigMap that stores Options.
	OptionsName = "causeway-install"
	optionsKey  = "options.yaml"
)

const (
	// AgentContainer is the name of the agent's container.
	AgentContainer = naming.AgentContainer
	// Program is the path of the binary in the image.
	Program = "/clustermesh"
)

// Paths on nodes.
const (
	stateDir        = "/var/lib/causeway"
	pkiDir          = stateDir + "/pki"
	storeDataDir    = "/var/lib/causeway-etcd"
	authorityDir    = "/authority"
	companionCgroup = "/sys/fs/cgroup/causeway"
)

// Priority classes of the agents and etcd.
const (
	nodeCritical    = "system-node-critical"
	clusterCritical = "system-cluster-critical"
)

const (
	labelName      = "app.kubernetes.io/name"
	labelComponent = "app.kubernetes.io/component"
	labelPartOf    = "app.kubernetes.io/part-of"
	agentComponent = "agent"
	storeComponent = "store"
)

// scope builds the objects that depend only on the installation's namespace:
// metadata, RBAC, quotas and disruption budgets.
type scope struct{ namespace string }

// values holds Options as they appear in objects. Most are strings, so that a
// chart can substitute stand-ins.
type values struct {
	scope
	clusterName, clusterID, image, mode    string
	podCIDRs, serviceCIDRs                 string // JSON
	apiHost, apiPort, encryption, logLevel string
	masquerade                             string // JSON
	chained                                string // whether mode is ModeChained
	metricsListen                          string
	metricsPort                            int32 // 0: none
	members                                int32
	storeSpec                              string // JSON
	storeEndpoints                         string // JSON
	storeURLs                              string // separated by commas
	nodeAPI                                bool
	credentials                            credentials
	features                               string // see featureText
	csiDriver, kubeletDir                  string // no driver if empty
	workloadCASecret                       string
	vaultToken                             bool // the controller may log in to Vault
	controllerArgs                         []string
	externalCIDRs                          string
	storageClass, storageSize, storeToken  string
	onNodes                                bool // etcd's data is on the nodes' disks
	cniBinDir, cniConfDir                  string
	cniBinKind, cniConfKind                string // corev1.HostPathType
	config                                 string // the agents', see config.go
	configHash                             string
	flows, tracing                         string // lines of the agents' configuration
	flowVolumes                            []corev1.Volume
	flowMounts                             []corev1.VolumeMount
	ports                                  Ports // with defaults
	pullSecrets                            []string
	controllerReplicas                     int32
	agentStrategy                          UpdateStrategy
	workloads                              map[string]*Workload
	settings                               func(section string, header bool) string // see settingsText
}

func (o *Options) values() values {
	v := values{
		clusterName: o.ClusterName, clusterID: strconv.Itoa(int(o.ClusterID)), scope: scope{o.Namespace},
		image: o.Image, mode: o.Mode,
		podCIDRs: list(toStrings(o.PodCIDRs)), serviceCIDRs: list(toStrings(o.ServiceCIDRs)),
		encryption: string(o.Encryption), logLevel: cmp.Or(o.LogLevel, "info"), masquerade: o.Masquerade.text(),
		ports: o.Ports.WithDefaults(), pullSecrets: o.ImagePullSecrets, workloads: o.Workloads(),
		settings: o.settingsText, controllerReplicas: o.ControllerReplicas, agentStrategy: o.AgentUpdateStrategy,
		chained: strconv.FormatBool(o.Mode == ModeChained),
		members: int32(o.Members), storageClass: o.StorageClass, storageSize: o.StorageSize, storeToken: o.StoreToken,
	}
	v.metricsPort = ports.Metrics
	if o.MetricsPort != nil {
		v.metricsPort = int32(*o.MetricsPort)
	}
	if v.metricsPort != 0 {
		v.metricsListen = ":" + strconv.Itoa(int(v.metricsPort))
	}
	if o.APIServer != "" {
		v.apiHost, v.apiPort, _ = net.SplitHostPort(o.APIServer) // validated by Check
	}
	var endpoints []string
	for i := range o.Members {
		host := etcdkeeper.Host(o.Namespace, i)
		endpoints = append(endpoints, fmt.Sprintf("https://%s:%d", host, v.ports.EtcdClient))
	}
	v.storeSpec, v.storeEndpoints = jsonText(o.storeSpec()), list(endpoints)
	v.storeURLs, v.controllerArgs = strings.Join(endpoints, ","), o.controllerArgs()
	v.externalCIDRs = strings.ReplaceAll(strings.Trim(fmt.Sprint(o.ExternalBackendCIDRs), "[]"), " ", ",")
	v.onNodes = len(o.StoreNodes) > 0
	v.cniBinDir = cmp.Or(o.CNIBinDir,
		DefaultCNIBinDir)
	v.cniConfDir = cmp.Or(o.CNIConfDir, DefaultCNIConfDir)
	v.cniBinKind, v.cniConfKind = o.cniKind(v.cniBinDir, DefaultCNIBinDir), o.cniKind(v.cniConfDir, DefaultCNIConfDir)
	v.flows, v.tracing = o.Flows.flowsText()+o.Hubble.configText()+o.UI.configText(), o.Tracing.proxyText()
	v.flows += o.GlobalDNS.configText()
	v.flowVolumes, v.flowMounts = o.Flows.volumes(o.Tracing)
	v.addProxyVolumes(o)
	v.nodeAPI, v.features, v.workloadCASecret = o.hasNodeAPI(), o.featureText(), o.WorkloadIdentity.CASecret
	v.csiDriver = o.WorkloadIdentity.csiDriver()
	v.kubeletDir = cmp.Or(o.WorkloadIdentity.KubeletDir, svid.DefaultKubeletDir)
	v.credentials = credentials{shared: !o.NodeCredentials, perNode: o.NodeCredentials}
	v.vaultToken = o.usesIssuer(upstream.Vault)
	v.config = v.agentYAML()
	v.configHash = fmt.Sprintf("%x", sha256.Sum256([]byte(v.config)))
	return v
}

// cniKind returns the hostPath type of a CNI directory. In chained mode or with
// a custom path, a missing directory means that the path is wrong. Otherwise a
// new node may not have it yet.
func (o *Options) cniKind(dir, usual string) string {
	if o.Mode == ModeChained || dir != usual {
		return string(corev1.HostPathDirectory)
	}
	return string(corev1.HostPathDirectoryOrCreate)
}

func toStrings(prefixes []netip.Prefix) (out []string) {
	for _, p := range prefixes {
		out = append(out, p.String())
	}
	return out
}

// list encodes texts as JSON, which is also valid YAML.
func list(texts []string) string {
	out, err := json.Marshal(append([]string{}, texts...))
	if err != nil {
		panic(err) // strings always marshal
	}
	return string(out)
}

// Objects returns an installation's objects in creation order, except for the CA
// Secret. The options must have passed Check.
func Objects(o Options) ([]runtime.Object, error) {
	options, err := o.optionsObject()
	if err != nil {
		return nil, err
	}
	v := o.values()
	all := append([]runtime.Object{v.namespaceObject(), options}, v.objects()...)
	if o.Mode == ModeCNI {
		all = append(all, networkConditionObjects(v.scope)...)
	}
	// Agents come last, because they need the controller and their access to it.
	agents := slices.IndexFunc(all, func(o runtime.Object) bool { _, is := o.(*appsv1.DaemonSet); return is })
	return kube.WithKinds(slices.Concat(all[:agents], all[agents+1:], o.optionalObjects(), all[agents:agents+1])), nil
}

// optionalObjects are those that an upgrade deletes when their option is off.
func (o *Options) optionalObjects() []runtime.Object {
	return slices.Concat(o.monitoringObjects(), o.controllerObjects(), o.dnsObjects(), o.transitObjects(),
		o.hubbleObjects(), o.uiObjects(), o.globalDNSObjects(), o.ciliumObjects())
}

// objects returns the objects shared with the chart, which leaves the namespace
// and the options to Helm.
func (v values) objects() []runtime.Object {
	first := append(ownedCRDs(), v.priorityQuota())
	return slices.Concat(first, v.taintObjects(), agentWriteRoles(v), []runtime.Object{
		v.serviceAccount(AgentName, agentComponent), v.agentClusterRole(), v.agentClusterRoleBinding(),
		v.serviceAccount(StoreName, storeComponent), v.storeRole(), v.storeRoleBinding(),
		readerPolicy(), readerPolicyBinding(),
		v.userClusterRole(ReaderName, relay.Queries),
		v.userClusterRole(OperatorName, relay.Queries, relay.Commands),
		v.agentConfig(),
		v.storeService(), v.storeBudget(), v.storeHold(), v.store(), v.storeSpecObject(),
		v.agent(), v.peeringService(),
	})
}

func (v scope) meta(name, component string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Namespace: v.namespace, Labels: labels(component)}
}

// clusterMeta returns the metadata of a cluster-scoped object.
func (v scope) clusterMeta(name, component string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Labels: labels(component)}
}

func labels(component string) map[string]string {
	l := map[string]string{labelName: "causeway", labelPartOf: "causeway"}
	if component != "" {
		l[labelComponent] = component
	}
	return l
}

// selector finds the pods of a component.
func selector(component string) map[string]string {
	return map[string]string{labelName: "causeway", labelComponent: component}
}

// AgentLabels returns the labels that select agent pods.
func AgentLabels() map[string]string { return selector(agentComponent) }

func (v scope) namespaceObject() *corev1.Namespace {
	meta := v.clusterMeta(v.namespace, "")
	// Agents are privileged and use the host network; see node.go.
	meta.Labels["pod-security.kubernetes.io/enforce"] = "privileged"
	return &corev1.Namespace{ObjectMeta: meta}
}

// priorityQuota lets the namespace's pods use the priority classes of the agents
// and etcd. Some API servers, such as GKE's, require a quota that names them
// (https://kubernetes.io/docs/concepts/policy/resource-quotas/#limit-priority-class-consumption-by-default).
func (v scope) priorityQuota() *corev1.ResourceQuota {
	return &corev1.ResourceQuota{
		ObjectMeta: v.meta("causeway-priorities", ""),
		Spec: corev1.ResourceQuotaSpec{
			Hard: corev1.ResourceList{corev1.ResourcePods: resource.MustParse("1000000")}, // more than there are nodes
			ScopeSelector: &corev1.ScopeSelector{MatchExpressions: []corev1.ScopedResourceSelectorRequirement{{
				ScopeName: corev1.ResourceQuotaScopePriorityClass, Operator: corev1.ScopeSelectorOpIn,
				Values: []string{nodeCritical, clusterCritical},
			}}},
		},
	}
}

func (v scope) serviceAccount(name, component string) *corev1.ServiceAccount {
	return &corev1.ServiceAccount{ObjectMeta: v.meta(name, component)}
}

// peeringService gives the peering API one name inside the cluster. Peers
// normally use the node IPs in their join token, so it is only for users who
// expose the API by other means.
func (v values) peeringService() *corev1.Service {
	return &corev1.Service{
		ObjectMeta: v.meta(PeeringName, agentComponent),
		Spec: corev1.ServiceSpec{
			Selector: selector(agentComponent),
			Ports: []corev1.ServicePort{
				{
					Name: "peering", Port: int32(v.ports.Peering), TargetPort: intstr.FromInt32(int32(v.ports.Peering)),
					Protocol: corev1.ProtocolTCP,
				},
			},
		},
	}
}
