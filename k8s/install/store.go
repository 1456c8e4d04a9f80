package install

import (
	"strconv"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/kube"
)

// storeService gives the etcd members DNS names. It is headless: clients and
// members connect to node IPs, which work without a pod network.
func (v values) storeService() *corev1.Service {
	return &corev1.Service{
		ObjectMeta: v.meta(StoreName, storeComponent),
		Spec: corev1.ServiceSpec{
			ClusterIP: corev1.ClusterIPNone, Selector: selector(storeComponent), PublishNotReadyAddresses: true,
			Ports: []corev1.ServicePort{
				{
					Name: "client", Port: int32(v.ports.EtcdClient),
					TargetPort: intstr.FromInt32(int32(v.ports.EtcdClient)), Protocol: corev1.ProtocolTCP,
				},
				{
					Name: "peer", Port: int32(v.ports.EtcdPeer), TargetPort: intstr.FromInt32(int32(v.ports.EtcdPeer)),
					Protocol: corev1.ProtocolTCP,
				},
			},
		},
	}
}

// storeBudget lets one node at a time be drained. It leaves out the pods of
// storeHold, because a pod with two budgets makes a drain fail instead of wait.
func (v scope) storeBudget() runtime.Object {
	return v.memberBudget(StoreName, 1, metav1.LabelSelectorOpDoesNotExist)
}

// storeHold makes a drain wait for the members that the controller has marked.
func (v scope) storeHold() runtime.Object {
	return v.memberBudget(StoreName+"-hold", 0, metav1.LabelSelectorOpExists)
}

func (v scope) memberBudget(name string, unavailable int64, held metav1.LabelSelectorOperator) runtime.Object {
	budget := v.budget(name, storeComponent).(*unstructured.Unstructured)
	spec := budget.Object["spec"].(map[string]any)
	spec["maxUnavailable"] = unavailable
	spec["selector"].(map[string]any)["matchExpressions"] = []any{
		map[string]any{"key": etcdkeeper.HoldLabel, "operator": string(held)},
	}
	return budget
}

// budget lets a drain evict one of a component's pods at a time.
func (v scope) budget(name, component string) runtime.Object {
	budget := kube.OfKind("policy/v1", "PodDisruptionBudget")
	budget.SetNamespace(v.namespace)
	budget.SetName(name)
	budget.SetLabels(labels(component))
	members := make(map[string]any)
	for key, value := range selector(component) {
		members[key] = value
	}
	budget.Object["spec"] = map[string]any{
		"maxUnavailable": int64(1), "selector": map[string]any{"matchLabels": members},
	}
	return budget.Unstructured
}

// storeTolerations lists the taints that etcd members tolerate.
var storeTolerations = append([]corev1.Toleration{
	{Key: corev1.TaintNodeNotReady, Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoSchedule},
	{
		Key: corev1.TaintNodeNetworkUnavailable, Operator: corev1.TolerationOpExists,
		Effect: corev1.TaintEffectNoSchedule,
	},
	// The cloud controller that removes this taint may need the pod network.
	{
		Key: "node.cloudprovider.kubernetes.io/uninitialized", Operator: corev1.TolerationOpExists,
		Effect: corev1.TaintEffectNoSchedule,
	},
	{
		Key: "node-role.kubernetes.io/control-plane", Operator: corev1.TolerationOpExists,
		Effect: corev1.TaintEffectNoSchedule,
	},
}, startupTolerations...)

// store returns the StatefulSet of Causeway's etcd. It uses the host network,
// because the pod network depends on the agents, which depend on etcd. Members
// therefore bind node ports, and each needs its own node.
func (v values) store() *appsv1.StatefulSet {
	none := int64(0)
	no := false
	host := "$(POD_NAME)." + StoreName + "." + v.namespace + ".svc"
	var class *string
	if v.storageClass != "" || v.onNodes { // for local disks, "" opts out of the default class
		class = &v.storageClass
	}
	mayWrite := corev1.SecurityContext{
		AllowPrivilegeEscalation: &no, RunAsUser: &none,
		// Another user may own the volume's root directory.
		Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}, Add: []corev1.Capability{"DAC_OVERRIDE"}},
	}
	if v.onNodes || v.storageClass == "" { // Without a class, the setup Job may choose nodes' disks.
		// This allows writing to the node, and grants no other privilege.
		mayWrite.SELinuxOptions = &corev1.SELinuxOptions{Type: "spc_t"}
	}
	probe := func(path string) corev1.ProbeHandler {
		return corev1.ProbeHandler{
			HTTPGet: &corev1.HTTPGetAction{
				Host: "127.0.0.1", Port: intstr.FromInt32(int32(v.ports.EtcdHealth)), Path: path,
			},
		}
	}
	mode := int32(0o400)
	set := &appsv1.StatefulSet{
		ObjectMeta: v.meta(StoreName, storeComponent),
		Spec: appsv1.StatefulSetSpec{
			// Members start in parallel, because none is ready without a quorum.
			Replicas: &v.members, ServiceName: StoreName, PodManagementPolicy: appsv1.ParallelPodManagement,
			Selector:       &metav1.LabelSelector{MatchLabels: selector(storeComponent)},
			UpdateStrategy: appsv1.StatefulSetUpdateStrategy{Type: appsv1.RollingUpdateStatefulSetStrategyType},
			VolumeClaimTemplates: []corev1.PersistentVolumeClaim{{
				// The API server's defaults are spelled out. The list is
				// atomic, so GitOps tools would report them as drift.
				APIVersion: "v1", Kind: "PersistentVolumeClaim",
				Name: "data", Labels: labels(storeComponent),
				Spec: corev1.PersistentVolumeClaimSpec{
					AccessModes:      []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
					StorageClassName: class, VolumeMode: new(corev1.PersistentVolumeFilesystem),
					Resources: corev1.VolumeResourceRequirements{
						Requests: corev1.ResourceList{corev1.ResourceStorage: resource.MustParse(v.storageSize)},
					},
				},
			}},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: v.podMeta(storeComponent, nil),
				Spec: corev1.PodSpec{
					ServiceAccountName: StoreName, HostNetwork: true, DNSPolicy: corev1.DNSDefault,
					PriorityClassName:  clusterCritical,
					EnableServiceLinks: &no,
					// A node is not ready without a network, which needs the
					// agents, which need etcd.
					Tolerations: storeTolerations, NodeSelector: map[string]string{corev1.LabelOSStable: "linux"},
					Affinity: &corev1.Affinity{PodAntiAffinity: &corev1.PodAntiAffinity{
						RequiredDuringSchedulingIgnoredDuringExecution: []corev1.PodAffinityTerm{{
							LabelSelector: &metav1.LabelSelector{MatchLabels: selector(storeComponent)},
							TopologyKey:   corev1.LabelHostname,
						}},
						PreferredDuringSchedulingIgnoredDuringExecution: []corev1.WeightedPodAffinityTerm{{
							Weight: 100, PodAffinityTerm: corev1.PodAffinityTerm{
								LabelSelector: &metav1.LabelSelector{MatchLabels: selector(storeComponent)},
								TopologyKey:   corev1.LabelTopologyZone,
							},
						}},
					}},
					Containers: []corev1.Container{{
						Name: "etcd", Image: v.image, Command: []string{Program},
						Args: append([]string{
							"kvstore", "--name=$(POD_NAME)", "--data-dir=" + storeDataDir + "/data",
							"--cluster=" + v.clusterName, "--pki=" + pkiDir,
							// The certificate covers these names and addresses. Members and
							// local agents use the names, and other clusters the addresses.
							"--listen-client=$(POD_IP):" + strconv.Itoa(int(v.ports.EtcdClient)),
							"--advertise-client=" + host + ":" + strconv.Itoa(int(v.ports.EtcdClient)),
							"--listen-peer=$(POD_IP):" + strconv.Itoa(int(v.ports.EtcdPeer)),
							"--listen-health=127.0.0.1:" + strconv.Itoa(int(v.ports.EtcdHealth)),
							// A list in the template would restart all members when it changes.
							"--initial-cluster=$(MEMBERS)", "--initial-cluster-token=" + v.storeToken,
							"--resolve-pods-of=" + StoreName + "." + v.namespace,
						}, v.credentials.storeArgs()...),
						Env: append(v.apiEnv(), fieldEnv("POD_NAME", "metadata.name"),
							fieldEnv("POD_IP", "status.podIP"), keeperEnv, membersEnv,
							// Members derive their quota from the volume at startup.
							corev1.EnvVar{Name: "STORAGE", Value: "size=" + v.storageSize}),
						Ports: []corev1.ContainerPort{
							{
								Name: "client", ContainerPort: int32(v.ports.EtcdClient),
								HostPort: int32(v.ports.EtcdClient), Protocol: corev1.ProtocolTCP,
							},
							{
								Name: "peer", ContainerPort: int32(v.ports.EtcdPeer),
								HostPort: int32(v.ports.EtcdPeer), Protocol: corev1.ProtocolTCP,
							},
						},
						// A member that waits for the others is alive but not ready.
						// The startup probe gives it time for that.
						StartupProbe: &corev1.Probe{
							ProbeHandler: probe("/livez"), PeriodSeconds: 5, FailureThreshold: 120,
						},
						LivenessProbe: &corev1.Probe{
							ProbeHandler: probe("/livez"), PeriodSeconds: 10, FailureThreshold: 6, TimeoutSeconds: 5,
						},
						ReadinessProbe: &corev1.Probe{
							ProbeHandler: probe("/readyz"), PeriodSeconds: 5, FailureThreshold: 3, TimeoutSeconds: 5,
						},
						Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
							corev1.ResourceCPU:    resource.MustParse("100m"),
							corev1.ResourceMemory: resource.MustParse("128Mi"),
						}},
						SecurityContext:          &mayWrite,
						TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
						VolumeMounts: []corev1.VolumeMount{
							{Name: "data", MountPath: storeDataDir},
							{Name: "pki", MountPath: pkiDir},
							{Name: "authority", MountPath: pkiDir + "/ca.crt", SubPath: "ca.crt", ReadOnly: true},
							{Name: "authority", MountPath: pkiDir + "/ca.key", SubPath: "ca.key", ReadOnly: true},
						},
					}},
					Volumes: []corev1.Volume{
						// The member's certificate is issued at each start, and its
						// key never reaches a disk.
						{
							Name:     "pki",
							EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory},
						},
						{
							Name:   "authority",
							Secret: &corev1.SecretVolumeSource{SecretName: AuthorityName, DefaultMode: &mode},
						},
					},
				},
			},
		},
	}
	v.customize(storeComponent, &set.Spec.Template.Spec)
	return set
}

// apiEnv overrides the variables that normally point a pod at the Service
// "kubernetes" with the API server's direct address.
func (v values) apiEnv() []corev1.EnvVar {
	if v.apiHost == "" {
		return nil
	}
	return []corev1.EnvVar{
		{Name: "KUBERNETES_SERVICE_HOST", Value: v.apiHost}, {Name: "KUBERNETES_SERVICE_PORT", Value: v.apiPort},
	}
}

func fieldEnv(name, path string) corev1.EnvVar {
	return corev1.EnvVar{
		Name: name, ValueFrom: &corev1.EnvVarSource{
			FieldRef: &corev1.ObjectFieldSelector{APIVersion: "v1", FieldPath: path},
		},
	}
}
