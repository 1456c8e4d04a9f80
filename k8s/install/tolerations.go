package install

import (
	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/boot"
)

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

// startupTolerations are for the pods that agents wait for. They use the host
// network, so no pod policy applies to them.
var startupTolerations = []corev1.Toleration{
	{Key: boot.TaintNotReady, Operator: corev1.TolerationOpExists},
	{Key: boot.TaintNotReadyAutoscaler, Operator: corev1.TolerationOpExists},
	{Key: boot.TaintCiliumNotReady, Operator: corev1.TolerationOpExists},
}
