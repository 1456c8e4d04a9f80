package install

import (
	"context"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// undoName names the DaemonSet that hands nodes back to the other CNI plugin
// during an uninstall.
const (
	undoName      = "causeway-undo"
	undoComponent = "undo"
)

// restoreNodes waits until every node can connect pods without Causeway. It
// returns the DaemonSet that keeps it so until it is deleted. With purge,
// deleting it also removes etcd's data from the nodes.
func (c *Cluster) restoreNodes(ctx context.Context, v values, purge bool, report func(Step)) (entry, error) {
	undo := runtime.Object(v.undo(purge))
	setKind(undo)
	all, err := entries([]runtime.Object{undo})
	if err != nil {
		return entry{}, err
	}
	if err := c.api.apply(ctx, all, true, false, report); err != nil {
		return entry{}, err
	}
	return all[0], c.rollouts.waitFor(ctx, all[0], report)
}

// needsNodeRestore reports whether agents have written CNI configurations to
// nodes. It also sets v's image to one that is known to run, because the
// configured one may not exist.
func (c *Cluster) needsNodeRestore(ctx context.Context, v *values, report func(Step)) (bool, error) {
	pods, err := listObjects[corev1.Pod](ctx, c.api, v.namespace, metav1.ListOptions{
		LabelSelector: metav1.FormatLabelSelector(&metav1.LabelSelector{MatchLabels: AgentLabels()}),
	})
	if err != nil {
		return false, fmt.Errorf("the agents' pods at %s: %w", c.api.host, err)
	}
	old := false
	for _, p := range pods {
		for _, s := range p.Status.InitContainerStatuses {
			if s.State.Terminated == nil || s.State.Terminated.ExitCode != 0 {
				continue
			}
			if v.mode == ModeCNI && p.Annotations[annotationConfig] == "" {
				old = true // releases before --if-other lack this annotation
				continue
			}
			v.image = p.Spec.InitContainers[0].Image
			return true, nil
		}
	}
	if old {
		report(Step{
			Object: "nodes", Did: Left,
			Text: "they still use Causeway's CNI configuration: " +
				"run clustermesh prepare-node --undo on each before installing another CNI plugin",
		})
	}
	return v.mode == ModeChained, nil
}

// undo returns a DaemonSet that restores each node's CNI configuration before
// its container starts, and again when it stops. By then the agents are gone,
// so it also removes their kernel state, which would otherwise send connections
// to stale backends of global Services until the node reboots.
func (v values) undo(purge bool) *appsv1.DaemonSet {
	yes, no := true, false
	command := []string{Program, "prepare-node", "--undo", "--mode=" + v.mode, "--cni-conf-dir=" + v.cniConfDir}
	if v.mode == ModeCNI {
		command = append(command, "--if-other")
	}
	atEnd := append(command[:len(command):len(command)], "--stay", "--data-path")
	if purge {
		atEnd = append(atEnd, "--store-data="+v.storeToken)
	}
	var volumes []corev1.Volume
	var mounts []corev1.VolumeMount
	for _, h := range v.hostPaths() {
		if !slices.Contains([]string{confVolume, "bpf", "run", "state"}, h.name) {
			continue
		}
		kind := h.kind
		volumes = append(volumes, corev1.Volume{
			Name:         h.name,
			VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: h.path, Type: &kind}},
		})
		mounts = append(mounts, corev1.VolumeMount{Name: h.name, MountPath: h.path})
	}
	set := &appsv1.DaemonSet{
		ObjectMeta: v.meta(undoName, undoComponent),
		Spec: appsv1.DaemonSetSpec{
			Selector: &metav1.LabelSelector{MatchLabels: selector(undoComponent)},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: v.podMeta(undoComponent, nil),
				Spec: corev1.PodSpec{
					HostNetwork: true, AutomountServiceAccountToken: &no, EnableServiceLinks: &no,
					PriorityClassName: nodeCritical,
					Tolerations:       []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
					Affinity:          supportedNodeAffinity(),
					NodeSelector:      map[string]string{corev1.LabelOSStable: "linux"},
					InitContainers: []corev1.Container{{
						Name: "undo", Image: v.image, Command: command, VolumeMounts: mounts,
						SecurityContext: &corev1.SecurityContext{Privileged: &yes},
					}},
					Containers: []corev1.Container{{
						Name: "stay", Image: v.image, Command: atEnd, VolumeMounts: mounts,
						SecurityContext: &corev1.SecurityContext{Privileged: &yes},
					}},
					Volumes: volumes,
				},
			},
		},
	}
	v.customize(undoComponent, &set.Spec.Template.Spec)
	return set
}
