package install

import (
	"cmp"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/identity/spiffe/upstream"
	"causeway/internal/installopt"
	"causeway/k8s/install/internal/naming"
)

// ControllerName names the controller's ServiceAccount, roles and Deployment.
const ControllerName = naming.Controller

const (
	controllerComponent = "controller"
	// gatewayRoleName names the ClusterRole and binding that the gateway adds.
	gatewayRoleName = "causeway-controller-gateway"
	// controllerUID differs from the gateway proxy's, which faces the internet.
	controllerUID = 65532
	healthDir     = "/run/controller"
	healthSocket  = healthDir + "/health.sock"
	healthFlag    = "--health-socket=" + healthSocket
)

// ExternalCIDRsEnv is the default of the controller's --external-backend-cidrs. It has
// CIDRs separated by commas, or "none". It is always set; see templateMarks.
const ExternalCIDRsEnv = "CAUSEWAY_EXTERNAL_BACKEND_CIDRS"

// controllerAccess returns the objects that the controller needs even if it only
// runs the pool. The RoleBinding comes last: if it exists, so does the rest.
func (v scope) controllerAccess() []runtime.Object {
	role := v.storeRole()
	role.ObjectMeta = v.meta(ControllerName, controllerComponent)
	// Those that Peerings name. The namespace's most sensitive one is mounted anyway.
	role.Rules = append(role.Rules, rule("", []string{"secrets"}, "get"))
	// The agents' pods, which the endpoints of transit and Gateways refer to.
	role.Rules = append(role.Rules, rule("", []string{"pods"}, "list", "watch"))
	return []runtime.Object{
		v.serviceAccount(ControllerName, controllerComponent),
		v.controllerClusterRole(ControllerName, ControllerRules(false)), v.controllerClusterRoleBinding(ControllerName),
		role, v.controllerRoleBinding(),
	}
}

// gatewayObjects omits the GatewayClass, which a chart cannot create before its
// CRD exists.
func (v scope) gatewayObjects() []runtime.Object {
	return []runtime.Object{
		v.controllerClusterRole(gatewayRoleName, gatewayRules()), v.controllerClusterRoleBinding(gatewayRoleName),
		ingressClass().Unstructured,
	}
}

// controllerObjects returns the objects of the controller and its features.
func (o *Options) controllerObjects() []runtime.Object {
	v := o.values()
	all := append(v.keeperObjects(), v.controllerAccess()...)
	if o.Gateway.Enabled {
		all = append(append(all, v.gatewayObjects()...), gatewayClass().Unstructured)
	}
	if o.hasNodeAPI() {
		all = append(all, v.nodeAPIObjects()...)
	} else {
		all = append(all, mirrorBinding(v.scope, mirrorRoleName))
	}
	if o.usesIssuer(upstream.CertManager) {
		all = append(all, v.certManagerObjects()...)
	}
	if o.NodeCIDRs.Allocate {
		all = append(all, nodeCIDRObjects(v.scope)...)
	}
	if o.Mode == ModeChained {
		all = append(all, v.tainterObjects()...)
	}
	if o.TLSInspection {
		all = append(all, v.tlsInspectionObjects()...)
	}
	if o.WorkloadIdentity.Enabled {
		all = append(all, v.workloadIdentityObjects()...)
		all = append(all, v.oidcObjects(o.WorkloadIdentity.JWT.port())...)
		all = append(all, v.federationObjects()...)
	}
	if o.WorkloadIdentity.DNSDomain != "" {
		all = append(all, v.dnsNamesObjects()...)
	}
	return append(append(all, v.csiDriverObjects()...), v.controller())
}

// controller declares no port: replicas on one node share the node API's.
func (v values) controller() *appsv1.Deployment {
	pod := v.controllerPod(append([]string{
		healthFlag, "--cluster=" + v.clusterName, "--chained=" + v.chained,
	}, v.controllerArgs...))
	pod.PriorityClassName = clusterCritical
	pod.Affinity = &corev1.Affinity{PodAntiAffinity: &corev1.PodAntiAffinity{
		PreferredDuringSchedulingIgnoredDuringExecution: []corev1.WeightedPodAffinityTerm{{
			Weight: 100, PodAffinityTerm: corev1.PodAffinityTerm{
				LabelSelector: &metav1.LabelSelector{MatchLabels: selector(controllerComponent)},
				TopologyKey:   corev1.LabelHostname,
			},
		}},
	}}
	// etcd's nodes have the CA key already. Spreading the replicas weighs more.
	pod.Affinity.PodAffinity = &corev1.PodAffinity{
		PreferredDuringSchedulingIgnoredDuringExecution: []corev1.WeightedPodAffinityTerm{{
			Weight: 50, PodAffinityTerm: corev1.PodAffinityTerm{
				LabelSelector: &metav1.LabelSelector{MatchLabels: selector(storeComponent)},
				TopologyKey:   corev1.LabelHostname,
			},
		}},
	}
	// cluster-autoscaler does not remove a node that has an emptyDir on disk.
	pod.Volumes = append(pod.Volumes, corev1.Volume{Name: "health",
		EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}})
	c := &pod.Containers[0]
	c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: "health", MountPath: healthDir})
	c.Env = append(c.Env, keeperEnv, corev1.EnvVar{Name: ExternalCIDRsEnv, Value: cmp.Or(v.externalCIDRs, "none")})
	if v.nodeAPI {
		c.Env = append(c.Env, fieldEnv(nodeAPIEnv, "status.podIP"))
	}
	if v.vaultToken {
		addVaultToken(&pod)
	}
	c.ReadinessProbe = &corev1.Probe{
		Exec:          &corev1.ExecAction{Command: []string{Program, "controller", "ready", healthFlag}},
		PeriodSeconds: 10, TimeoutSeconds: 10,
	}
	v.customize(controllerComponent, &pod)
	return &appsv1.Deployment{
		ObjectMeta: v.meta(ControllerName, controllerComponent),
		Spec: appsv1.DeploymentSpec{
			Replicas: new(cmp.Or(v.controllerReplicas, installopt.DefaultReplicas)),
			Selector: &metav1.LabelSelector{MatchLabels: selector(controllerComponent)},
			Strategy: appsv1.DeploymentStrategy{Type: appsv1.RollingUpdateDeploymentStrategyType},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: v.podMeta(controllerComponent, nil), Spec: pod,
			},
		},
	}
}

// controllerPod runs "clustermesh controller" with access to etcd.
func (v values) controllerPod(args []string) corev1.PodSpec {
	pod := v.unprivilegedPod("controller", append([]string{
		"controller", "--namespace=" + v.namespace, "--etcd-endpoints=" + v.storeURLs, "--log-level=" + v.logLevel,
		"--ca=" + authorityDir + "/" + naming.AuthorityCert, "--ca-key=" + authorityDir + "/" + naming.AuthorityKey,
	}, args...))
	pod.Volumes = []corev1.Volume{{Name: "authority",
		Secret: &corev1.SecretVolumeSource{SecretName: AuthorityName, DefaultMode: new(int32(0o440))}}}
	// Without subPath, a replaced CA reaches the running pod.
	pod.Containers[0].VolumeMounts = []corev1.VolumeMount{{Name: "authority", MountPath: authorityDir, ReadOnly: true}}
	return pod
}

// unprivilegedPod runs a command with the controller's ServiceAccount. It uses
// the host network, so that it depends on neither agents nor network policy.
func (v values) unprivilegedPod(name string, args []string) corev1.PodSpec {
	id := new(int64(controllerUID))
	return corev1.PodSpec{
		ServiceAccountName: ControllerName, HostNetwork: true, DNSPolicy: corev1.DNSDefault,
		EnableServiceLinks: new(false),
		Tolerations:        storeTolerations, NodeSelector: map[string]string{corev1.LabelOSStable: "linux"},
		SecurityContext: &corev1.PodSecurityContext{
			RunAsNonRoot: new(true), RunAsUser: id, RunAsGroup: id, FSGroup: id,
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
		Containers: []corev1.Container{{
			Name: name, Image: v.image, Command: []string{Program}, Args: args, Env: v.apiEnv(),
			SecurityContext: &corev1.SecurityContext{
				AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true),
				Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
			},
			Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
				corev1.ResourceCPU: resource.MustParse("20m"), corev1.ResourceMemory: resource.MustParse("64Mi"),
			}},
			TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
		}},
	}
}
