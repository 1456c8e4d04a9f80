package install

import (
	"cmp"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/naming"
)

// hostPath is a node directory that is mounted into the agent's pod.
type hostPath struct {
	name, path  string
	at          string // path in the container, if different
	kind        corev1.HostPathType
	propagation corev1.MountPropagationMode // empty means none
	init        bool                        // mounted in the init container
	agent       bool                        // also mounted in the agent
}

// hostPaths are the same on all nodes.
var hostPaths = []hostPath{
	// Pins outlive the agent, which mounts bpffs if needed.
	{
		name: "bpf", path: "/sys/fs/bpf", kind: corev1.HostPathDirectoryOrCreate,
		propagation: corev1.MountPropagationBidirectional,
	},
	// For socket load balancing, and for processes that outlive the agent.
	{
		name: "cgroup", path: "/sys/fs/cgroup", kind: corev1.HostPathDirectory,
		propagation: corev1.MountPropagationHostToContainer,
	},
	// The agent's socket, for the CNI plugin.
	{name: "run", path: "/run/causeway", kind: corev1.HostPathDirectoryOrCreate},
	{
		name: "netns", path: "/run/netns", kind: corev1.HostPathDirectoryOrCreate,
		propagation: corev1.MountPropagationHostToContainer,
	},
	// Sockets of userspace WireGuard, which outlives the agent.
	{name: "wireguard", path: "/run/wireguard", at: "/var/run/wireguard", kind: corev1.HostPathDirectoryOrCreate},
	{name: "state", path: stateDir, kind: corev1.HostPathDirectoryOrCreate},
}

// hostPaths returns the fixed host paths and the runtime's CNI directories.
func (v values) hostPaths() []hostPath {
	return append(slices.Concat(hostPaths, v.kubeletPaths()),
		hostPath{name: naming.BinVolume, path: v.cniBinDir, kind: corev1.HostPathType(v.cniBinKind), init: true},
		// The agent follows the primary plugin's configuration here.
		hostPath{
			name: naming.ConfVolume, path: v.cniConfDir, kind: corev1.HostPathType(v.cniConfKind),
			init: true, agent: true,
		},
	)
}

// agent returns the agents' DaemonSet. It is privileged because NET_ADMIN, BPF,
// PERFMON, SYS_ADMIN and SYS_RESOURCE do not give access to /dev/net/tun (for
// userspace WireGuard), to mounting bpffs on the node, or to the node's
// cgroups. The L7 proxy and userspace WireGuard run in those cgroups and in the
// host's PID namespace. They therefore outlive the agent's container, and
// replacing the pod interrupts no traffic.
func (v values) agent() *appsv1.DaemonSet {
	yes := true
	no := false
	authorityMode := int32(0o400)
	grace := int64(10)
	volumes := []corev1.Volume{
		{
			Name: "config",
			ConfigMap: &corev1.ConfigMapVolumeSource{
				Name: AgentName,
			},
		},
	}
	mounts := []corev1.VolumeMount{{Name: "config", MountPath: naming.ConfigDir, ReadOnly: true}}
	volumes = append(volumes, configMapVolume(optionsVolume, OptionsName))
	mounts = append(mounts, corev1.VolumeMount{Name: optionsVolume, MountPath: optionsDir, ReadOnly: true})
	initMounts := []corev1.VolumeMount{{Name: "state", MountPath: stateDir}}
	if v.credentials.shared {
		secret := corev1.SecretVolumeSource{SecretName: AuthorityName, DefaultMode: &authorityMode}
		volumes = append(volumes, corev1.Volume{
			Name: sharedAuthorityVolume, Secret: &secret,
		})
		initMounts = append(initMounts, corev1.VolumeMount{
			Name: sharedAuthorityVolume, MountPath: authorityDir, ReadOnly: true,
		})
	}
	for _, h := range v.hostPaths() {
		kind := h.kind
		volumes = append(volumes, corev1.Volume{
			Name:     h.name,
			HostPath: &corev1.HostPathVolumeSource{Path: h.path, Type: &kind},
		})
		mount := corev1.VolumeMount{Name: h.name, MountPath: cmp.Or(h.at, h.path)}
		if h.propagation != "" {
			propagation := h.propagation
			mount.MountPropagation = &propagation
		}
		if h.init {
			initMounts = append(initMounts, mount)
		}
		if h.agent || !h.init {
			mounts = append(mounts, mount)
		}
	}
	volumes = append(volumes, v.flowVolumes...)
	mounts = append(mounts, v.flowMounts...)
	volumes, mounts = v.withNodeToken(volumes, mounts)
	alive := corev1.ProbeHandler{Exec: &corev1.ExecAction{
		Command: []string{Program, "node", "list", "--output=json", "--node=", "--"}, // see package kubeprobe
	}}
	set := &appsv1.DaemonSet{
		ObjectMeta: v.meta(AgentName, agentComponent),
		Spec: appsv1.DaemonSetSpec{
			Selector:       &metav1.LabelSelector{MatchLabels: selector(agentComponent)},
			UpdateStrategy: v.agentStrategy.forDaemonSet(),
			// Let the other agents learn of a new agent's changes before the
			// next one is replaced.
			MinReadySeconds: 3,
			Template: corev1.PodTemplateSpec{
				ObjectMeta: v.podMeta(agentComponent, map[string]string{
					// The default container for "kubectl logs" and "kubectl exec".
					"kubectl.kubernetes.io/default-container": AgentContainer, annotationConfig: v.configHash,
				}),
				Spec: corev1.PodSpec{
					ServiceAccountName: AgentName, HostNetwork: true, HostPID: true,
					DNSPolicy: corev1.DNSDefault, PriorityClassName: nodeCritical,
					EnableServiceLinks: &no, TerminationGracePeriodSeconds: &grace,
					Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
					Affinity:    supportedNodeAffinity(),
					NodeSelector: map[string]string{
						corev1.LabelOSStable: "linux",
					},
					InitContainers: []corev1.Container{{
						Name: naming.PrepareContainer, Image: v.image, Command: []string{Program},
						Args: append([]string{
							"prepare-node", "--mode=" + v.mode, "--pki=" + pkiDir, "--cni-bin-dir=" + v.cniBinDir,
							"--cni-conf-dir=" + v.cniConfDir,
						}, v.credentials.prepareArgs()...),
						Env:                      []corev1.EnvVar{{Name: EnvStage, Value: "true"}},
						VolumeMounts:             initMounts,
						TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
						// SELinux blocks unprivileged writes to the node.
						SecurityContext: &corev1.SecurityContext{Privileged: &yes},
					}},
					Containers: []corev1.Container{{
						Name: AgentContainer, Image: v.image, Command: []string{Program},
						Args: []string{
							"agent", "--config=" + naming.ConfigDir + "/agent.yaml", "--cni-conf-dir=" + v.cniConfDir,
						},
						Env:   append(v.apiEnv(), fieldEnv("NODE_NAME", "spec.nodeName"), detectedEnv),
						Ports: v.metricsPorts(),
						// An agent that waits for etcd, as in a new cluster, counts as
						// alive.
						StartupProbe: &corev1.Probe{
							ProbeHandler: alive, PeriodSeconds: 5, TimeoutSeconds: 5, FailureThreshold: 240,
						},
						LivenessProbe: &corev1.Probe{
							ProbeHandler: alive, PeriodSeconds: 30, TimeoutSeconds: 10, FailureThreshold: 4,
						},
						ReadinessProbe: &corev1.Probe{
							ProbeHandler: alive, PeriodSeconds: 15, TimeoutSeconds: 10, FailureThreshold: 2,
						},
						SecurityContext: &corev1.SecurityContext{Privileged: &yes},
						Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
							corev1.ResourceCPU:    resource.MustParse("50m"),
							corev1.ResourceMemory: resource.MustParse("256Mi"),
						}},
						VolumeMounts: mounts, TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
					}},
					Volumes: volumes,
				},
			},
		},
	}
	v.customize(agentComponent, &set.Spec.Template.Spec)
	return set
}

// MetricsPortName is the name of the agent pods' Prometheus port.
const MetricsPortName = "metrics"

func (v values) metricsPorts() []corev1.ContainerPort {
	if v.metricsPort == 0 {
		return nil
	}
	return []corev1.ContainerPort{
		{Name: MetricsPortName, ContainerPort: v.metricsPort, HostPort: v.metricsPort, Protocol: corev1.ProtocolTCP},
	}
}
