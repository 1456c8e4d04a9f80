package install

import (
	"context"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
)

// undoName names the DaemonSet that hands nodes back to the other CNI plugin
// during an uninstall.
const (
	undoName      = "causeway-undo"
	undoComponent = "undo"
	// undoSteps is the number of its init containers.
	undoSteps = 2
)

// needsNodeRestore reports whether agents have written CNI configurations to
// nodes. It also sets v's image to one that is known to run, because the
// configured one may not exist.
func (c *Cluster) needsNodeRestore(ctx context.Context, v *values) (bool, error) {
	pods, err := kube.List[corev1.Pod](ctx, c.api, v.namespace, metav1.ListOptions{
		LabelSelector: selectorText(agentComponent),
	})
	if err != nil {
		return false, fmt.Errorf("the agents' pods at %s: %w", c.api.Host, err)
	}
	for _, p := range pods {
		for _, s := range p.Status.InitContainerStatuses {
			if s.State.Terminated == nil || s.State.Terminated.ExitCode != 0 {
				continue
			}
			v.image = p.Spec.InitContainers[0].Image
			return true, nil
		}
	}
	// Without pods, an earlier uninstall may have missed a node.
	return v.mode == ModeChained || len(pods) == 0, nil
}

// checkNoUninstall rejects a change during an uninstall, whose pods would undo it.
func (pf preflight) checkNoUninstall(ctx context.Context, namespace string) error {
	all, err := kube.List[appsv1.DaemonSet](ctx, pf.api, namespace, metav1.ListOptions{})
	if err != nil && !kube.Unreadable(err) {
		return fmt.Errorf("the API server %s: list DaemonSets: %w", pf.api.Host, err)
	}
	if slices.ContainsFunc(all, func(d appsv1.DaemonSet) bool { return d.Name == undoName }) {
		return fmt.Errorf("an uninstall has not finished (DaemonSet %s/%s): run clustermesh uninstall again first",
			namespace, undoName)
	}
	return nil
}

// firstStepOnly limits the DaemonSet of [values.undo] to the CNI configuration.
func firstStepOnly(set *appsv1.DaemonSet) *appsv1.DaemonSet {
	pod := &set.Spec.Template.Spec
	pod.InitContainers = pod.InitContainers[:1]
	pod.Containers[0].Command = append(slices.Clone(pod.InitContainers[0].Command), "--stay")
	return set
}

// undo returns the DaemonSet that cleans nodes. Its first step restores the CNI
// configuration, so that pods start without agents. The second waits for the agent
// to stop, and removes its kernel state, which would otherwise send connections to
// stale backends of global Services until the node reboots. It repeats both when
// it stops, in case the agent was only restarting. Nothing may depend on that: a
// slow node deletes the pod before its last container has started.
//
// With purge, the second step also deletes etcd's data, so etcd must have stopped.
func (v values) undo(purge bool) *appsv1.DaemonSet {
	yes := true
	no := false
	command := []string{
		Program, "prepare-node", "--undo", "--mode=" + v.mode, "--cni-conf-dir=" + v.cniConfDir,
		"--cni-bin-dir=" + v.cniBinDir,
	}
	if v.mode == ModeCNI {
		command = append(command, "--if-other")
	}
	clean := append(slices.Clone(command), "--data-path")
	if purge && v.onNodes {
		clean = append(clean, "--store-data="+v.storeToken)
	}
	atEnd := append(slices.Clone(clean), "--stay")
	var volumes []corev1.Volume
	var mounts []corev1.VolumeMount
	for _, h := range v.hostPaths() {
		if !slices.Contains([]string{naming.ConfVolume, naming.BinVolume, "bpf", "cgroup", "run", "state", podsVolume}, h.name) {
			continue
		}
		kind := h.kind
		if h.name == naming.BinVolume {
			kind = corev1.HostPathUnset // A wrong directory must not block the rest.
		}
		volumes = append(volumes, corev1.Volume{
			Name:     h.name,
			HostPath: &corev1.HostPathVolumeSource{Path: h.path, Type: &kind},
		})
		mount := corev1.VolumeMount{Name: h.name, MountPath: h.path}
		if h.name == podsVolume { // to unmount SVID volumes
			mount.MountPath = h.at
			mount.MountPropagation = &h.propagation
		}
		mounts = append(mounts, mount)
	}
	container := func(name string, command []string, env ...corev1.EnvVar) corev1.Container {
		if purge {
			env = append(env, corev1.EnvVar{Name: EnvPurge, Value: "true"})
		}
		return corev1.Container{
			Name: name, Image: v.image, Command: command, Env: env, VolumeMounts: mounts,
			SecurityContext:          &corev1.SecurityContext{Privileged: &yes},
			TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
		}
	}
	set := &appsv1.DaemonSet{
		ObjectMeta: v.meta(undoName, undoComponent),
		Spec: appsv1.DaemonSetSpec{
			Selector: &metav1.LabelSelector{MatchLabels: selector(undoComponent)},
			// Nodes forward for each other's proxies, so they must drain together.
			UpdateStrategy: appsv1.DaemonSetUpdateStrategy{
				RollingUpdate: &appsv1.RollingUpdateDaemonSet{MaxUnavailable: new(intstr.FromString("100%"))},
			},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: v.podMeta(undoComponent, nil),
				Spec: corev1.PodSpec{
					HostNetwork: true, AutomountServiceAccountToken: &no, EnableServiceLinks: &no,
					HostPID:           true, // to find the pods' sockets
					PriorityClassName: nodeCritical,
					Tolerations:       []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
					Affinity:          supportedNodeAffinity(),
					NodeSelector:      map[string]string{corev1.LabelOSStable: "linux"},
					InitContainers: []corev1.Container{
						container("undo", command),
						container("clean", clean,
							corev1.EnvVar{Name: EnvReport, Value: corev1.TerminationMessagePathDefault}),
					},
					Containers: []corev1.Container{container("stay", atEnd)},
					Volumes:    volumes,
				},
			},
		},
	}
	v.customize(undoComponent, &set.Spec.Template.Spec)
	return set
}
