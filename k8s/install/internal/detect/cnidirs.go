package detect

import (
	"context"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// GKEBinDir is where the nodes of GKE keep CNI plugins.
const GKEBinDir = "/home/kubernetes/bin"

// cniDirs holds a container runtime's CNI directories. Empty means the default.
type cniDirs struct{ bin, conf string }

// CNIDirs sets the runtime's CNI directories if the nodes show that they
// are not the defaults.
func (det Detector) CNIDirs(ctx context.Context, o *options.Options) error {
	if o.CNI.BinDir != "" || o.CNI.ConfDir != "" {
		return nil
	}
	nodes, err := kube.List[corev1.Node](ctx, det.api, "", metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", det.api.Host, err)
	}
	for i := range nodes {
		dirs := cniDirsOf(&nodes[i])
		if first := cniDirsOf(&nodes[0]); dirs != first {
			return fmt.Errorf("nodes %s and %s use different CNI directories, "+
				"but an installation supports only one: use nodes of the same kind and version, or %s and %s",
				nodes[0].Name, nodes[i].Name, helmvalues.Pass(helmvalues.Name("cni-bin-dir")),
				helmvalues.Name("cni-conf-dir"))
		}
		o.CNI.BinDir = dirs.bin
		o.CNI.ConfDir = dirs.conf
	}
	return nil
}

// cniDirsOf returns a node's CNI directories, if the Node identifies a
// distribution that fixes them.
func cniDirsOf(n *corev1.Node) cniDirs {
	kubelet := n.Status.NodeInfo.KubeletVersion
	switch {
	case n.Labels["cloud.google.com/gke-nodepool"] != "":
		return cniDirs{bin: GKEBinDir}
	case strings.Contains(kubelet, "+k3s") && n.Annotations["flannel.alpha.coreos.com/backend-type"] != "":
		// With its embedded Flannel, k3s points containerd at these directories.
		return cniDirs{bin: k3sBinDir(kubelet), conf: "/var/lib/rancher/k3s/agent/etc/cni/net.d"}
	}
	return cniDirs{}
}

// k3sBinDir returns k3s's CNI plugin directory. It has been fixed since October
// 2024. Earlier releases each had their own, reached through a symlink.
func k3sBinDir(kubelet string) string {
	v, err := version.ParseGeneric(kubelet)
	if err == nil {
		for _, first := range []string{"1.31.2", "1.30.6", "1.29.10", "1.28.15"} {
			f := version.MustParseGeneric(first)
			if v.AtLeast(f) && (v.Minor() == f.Minor() || first == "1.31.2") {
				return "/var/lib/rancher/k3s/data/cni"
			}
		}
	}
	return "/var/lib/rancher/k3s/data/current/bin"
}
