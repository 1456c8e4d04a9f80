package preflight

import (
	"context"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// checkEncryption rejects the primary plugins whose traffic cannot be encrypted
// safely. CheckCilium covers Cilium.
func (pf Checker) checkEncryption(ctx context.Context, o options.Options) error {
	if !o.EncryptsPods() {
		return nil
	}
	daemons, err := kube.List[appsv1.DaemonSet](ctx, pf.api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list DaemonSets: %w", pf.api.Host, err)
	}
	return encryptionConflict(podnetwork.Survey{Daemons: daemons})
}

func encryptionConflict(s podnetwork.Survey) error {
	if podnetwork.Setting(s.Daemon("aws-node"), "ENABLE_POD_ENI") == "true" {
		return fmt.Errorf("%s would bypass security groups for pods (ENABLE_POD_ENI on aws-node), "+
			"because the VPC would see only WireGuard between nodes: use %s",
			helmvalues.Setting("encryption", "all"), identity.EncryptInterCluster)
	}
	for _, name := range []string{"antrea-agent", "kube-ovn-cni", "ovnkube-node", "weave-net"} {
		if s.Daemon(name) != nil {
			return fmt.Errorf("%s does not work with %s, which forwards pod traffic in Open vSwitch: use %s, "+
				"and that plugin's own encryption",
				helmvalues.Setting("encryption", "all"), name, identity.EncryptInterCluster)
		}
	}
	return nil
}
